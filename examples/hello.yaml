# A small web service for `heroctl dev --agents`. Without an image, it runs as a process.
kind: job
name: hello
spec:
  run_by: heroctl
  replicas: 1
  command:
    - sh
    - -c
    - echo "$GREETING" > index.html && exec python3 -m http.server --bind "$BIND_ADDRESS" "$PORT_HTTP"
  env: {GREETING: Hello from HeroCtl}
  ports: {http: 8080}
  host_ports: {http: 8080}
  health: {port: http, path: /}
  update: {min_healthy_s: 1, drain_s: 0}
