# Jobs of the customer care team.
kind: job
name: care-desk
labels: {team: care, tier: front}
spec:
  image: registry.marigold-tea.example/care/desk:6.4.0
  replicas: 2
  ports: {http: 8400}
  env: {ORDERS_URL: "http://ship-orders:8210", LANGUAGES: "pt,en,es"}
  secrets: {MAILBOX_PASSWORD: care-mailbox-password}
  resources: {cpu_millis: 500, memory_mb: 768}
  health: {path: /healthz, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: care-mail-intake
labels: {team: care, tier: worker}
spec:
  image: registry.marigold-tea.example/care/intake:1.8.1
  replicas: 1
  env: {POLL_S: "30"}
  secrets: {MAILBOX_PASSWORD: care-mailbox-password}
  resources: {cpu_millis: 100, memory_mb: 192}
---
kind: job
name: care-survey
labels: {team: care, tier: batch}
spec:
  image: registry.marigold-tea.example/care/survey:0.4.0
  schedule: "0 10 * * 2"
  timezone: Europe/Lisbon
  command: [survey, send, "--delivered-days-ago", "7"]
  resources: {cpu_millis: 200, memory_mb: 256}
  timeout_s: 1200
