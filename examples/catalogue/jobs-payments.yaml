# Jobs of the payments team. Card data is stored only in pay-vault.
kind: job
name: pay-api
labels: {team: payments, tier: back, pci: in-scope}
spec:
  image: registry.marigold-tea.example/pay/api:7.1.0
  replicas: 3
  ports: {http: 9010, metrics: 9100}
  env: {DB_HOST: pay-db, VAULT_URL: "http://pay-vault:9011", CURRENCY: EUR}
  secrets: {DB_PASSWORD: pay-db-password, PROVIDER_KEY: pay-provider-key}
  resources: {cpu_millis: 500, memory_mb: 768}
  health: {path: /livez, port: http, interval_s: 5, timeout_s: 2}
  update: {strategy: rolling, max_unavailable: 0}
---
kind: job
name: pay-vault
labels: {team: payments, tier: store, pci: in-scope}
spec:
  image: registry.marigold-tea.example/pay/vault:2.3.4
  replicas: 2
  ports: {http: 9011}
  secrets: {CARD_KEY: pay-card-key, HMAC_KEY: pay-card-hmac-key}
  resources: {cpu_millis: 500, memory_mb: 512}
  placement: {require: {hall: a}}
  health: {path: /sealed, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: pay-webhooks
labels: {team: payments, tier: front}
spec:
  image: registry.marigold-tea.example/pay/webhooks:1.12.0
  replicas: 2
  ports: {http: 9012}
  env: {FORWARD_TO: "http://pay-api:9010", DEDUPLICATE_H: "24"}
  secrets: {WEBHOOK_SECRET: pay-webhook-secret}
  resources: {cpu_millis: 200, memory_mb: 256}
  health: {path: /healthz, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: pay-db
labels: {team: payments, tier: store, backup: pg-dump, pci: in-scope}
spec:
  image: docker.io/library/postgres:16.9
  replicas: 1
  ports: {postgres: 5432}
  env: {POSTGRES_DB: pay, POSTGRES_USER: pay}
  secrets: {POSTGRES_PASSWORD: pay-db-password}
  resources: {cpu_millis: 2000, memory_mb: 8192}
  volumes: [{name: pay-db, path: /var/lib/postgresql/data, size_gb: 80}]
  placement: {require: {disk: nvme, hall: a}}
  health: {command: [pg_isready, -U, pay], interval_s: 10, timeout_s: 5}
---
kind: job
name: pay-fraud-score
labels: {team: payments, tier: back}
spec:
  image: registry.marigold-tea.example/pay/fraud:0.18.2
  replicas: 2
  ports: {grpc: 9013}
  env: {MODEL: "2026-03-30", THRESHOLD: "0.82"}
  resources: {cpu_millis: 3000, memory_mb: 3072}
  health: {grpc: fraud.Health, port: grpc, interval_s: 10, timeout_s: 4}
---
kind: job
name: pay-settlement
labels: {team: payments, tier: batch}
spec:
  image: registry.marigold-tea.example/pay/settlement:4.0.1
  schedule: "5 1 * * *"
  timezone: Europe/Lisbon
  command: [settle, "--day", yesterday]
  secrets: {BANK_SFTP_KEY: pay-bank-sftp-key}
  resources: {cpu_millis: 1000, memory_mb: 1024}
  timeout_s: 3600
  retries: 3
---
kind: job
name: pay-refund-worker
labels: {team: payments, tier: worker}
spec:
  image: registry.marigold-tea.example/pay/api:7.1.0
  replicas: 1
  command: [pay, worker, refunds]
  secrets: {DB_PASSWORD: pay-db-password, PROVIDER_KEY: pay-provider-key}
  resources: {cpu_millis: 200, memory_mb: 384}
---
kind: job
name: pay-invoices
labels: {team: payments, tier: worker}
spec:
  image: registry.marigold-tea.example/pay/invoices:2.7.5
  replicas: 2
  env: {TEMPLATE: "2026-01", ARCHIVE: s3://invoices}
  secrets: {SIGNING_KEY: pay-invoice-signing-key}
  resources: {cpu_millis: 500, memory_mb: 1024}
---
kind: job
name: pay-dispute-export
labels: {team: payments, tier: batch}
spec:
  image: registry.marigold-tea.example/pay/tools:7.1.0
  schedule: "0 6 * * 1"
  timezone: Europe/Lisbon
  command: [disputes, export, "--week", last]
  resources: {cpu_millis: 200, memory_mb: 256}
  timeout_s: 600
