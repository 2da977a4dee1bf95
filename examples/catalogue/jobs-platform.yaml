# Jobs of the platform team: shared infrastructure.
kind: job
name: ops-proxy
labels: {team: platform, tier: front}
spec:
  image: docker.io/library/caddy:2.10.0
  replicas: 4
  ports: {http: 80, https: 443}
  env: {ADMIN: "off"}
  resources: {cpu_millis: 500, memory_mb: 256}
  placement: {one_per: node}
  health: {tcp: http, interval_s: 5, timeout_s: 1}
---
kind: job
name: ops-acme
labels: {team: platform, tier: worker}
spec:
  image: registry.marigold-tea.example/ops/acme:1.2.0
  replicas: 1
  ports: {http: 8999}
  env: {RENEW_BEFORE_DAYS: "30", CONTACT: ops@marigold-tea.example}
  secrets: {ACCOUNT_KEY: ops-acme-account-key}
  resources: {cpu_millis: 100, memory_mb: 128}
---
kind: job
name: ops-prometheus
labels: {team: platform, tier: store}
spec:
  image: docker.io/prom/prometheus:v3.4.1
  replicas: 2
  ports: {http: 9090}
  args: ["--storage.tsdb.retention.time=30d"]
  resources: {cpu_millis: 1000, memory_mb: 4096}
  volumes: [{name: prometheus, path: /prometheus, size_gb: 100}]
  health: {path: /-/healthy, port: http, interval_s: 10, timeout_s: 3}
---
kind: job
name: ops-alertmanager
labels: {team: platform, tier: back}
spec:
  image: docker.io/prom/alertmanager:v0.28.1
  replicas: 2
  ports: {http: 9093}
  secrets: {PAGER_KEY: ops-pager-key}
  resources: {cpu_millis: 100, memory_mb: 128}
  health: {path: /-/healthy, port: http, interval_s: 10, timeout_s: 3}
---
kind: job
name: ops-grafana
labels: {team: platform, tier: front}
spec:
  image: docker.io/grafana/grafana:12.0.1
  replicas: 1
  ports: {http: 3000}
  env: {GF_AUTH_ANONYMOUS_ENABLED: "false"}
  secrets: {GF_SECURITY_ADMIN_PASSWORD: ops-grafana-password}
  resources: {cpu_millis: 300, memory_mb: 512}
  health: {path: /api/health, port: http, interval_s: 10, timeout_s: 3}
---
kind: job
name: ops-log-shipper
labels: {team: platform, tier: agent}
spec:
  image: docker.io/timberio/vector:0.47.0-alpine
  replicas: 4
  args: ["--config", /etc/vector/agent.yaml]
  resources: {cpu_millis: 200, memory_mb: 256}
  placement: {one_per: node}
---
kind: job
name: ops-node-exporter
labels: {team: platform, tier: agent}
spec:
  image: docker.io/prom/node-exporter:v1.9.1
  replicas: 4
  ports: {metrics: 9100}
  resources: {cpu_millis: 50, memory_mb: 64}
  placement: {one_per: node}
  health: {path: /, port: metrics, interval_s: 15, timeout_s: 2}
---
kind: job
name: ops-registry
labels: {team: platform, tier: store}
spec:
  image: docker.io/library/registry:3.0.0
  replicas: 1
  ports: {http: 5000}
  secrets: {HTTP_SECRET: ops-registry-secret}
  resources: {cpu_millis: 300, memory_mb: 512}
  volumes: [{name: registry, path: /var/lib/registry, size_gb: 500}]
  health: {path: /v2/, port: http, interval_s: 10, timeout_s: 3}
---
kind: job
name: ops-pg-dump
labels: {team: platform, tier: batch}
spec:
  image: registry.marigold-tea.example/ops/pg-dump:16.9-2
  schedule: "15 2 * * *"
  timezone: Europe/Lisbon
  command: [dump, shop-db, pay-db, ship-db, "--to", s3://marigold-db-dumps]
  secrets: {BUCKET_KEY: ops-dump-bucket-key}
  resources: {cpu_millis: 1000, memory_mb: 1024}
  timeout_s: 5400
  retries: 2
