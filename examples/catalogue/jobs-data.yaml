# Jobs of the data team: analytics and reports.
kind: job
name: data-warehouse
labels: {team: data, tier: store}
spec:
  image: docker.io/clickhouse/clickhouse-server:25.3
  replicas: 1
  ports: {http: 8123, native: 9000}
  secrets: {CLICKHOUSE_PASSWORD: data-warehouse-password}
  resources: {cpu_millis: 8000, memory_mb: 32768}
  volumes: [{name: warehouse, path: /var/lib/clickhouse, size_gb: 2000}]
  placement: {require: {role: batch}}
  health: {path: /ping, port: http, interval_s: 10, timeout_s: 5}
---
kind: job
name: data-event-intake
labels: {team: data, tier: back}
spec:
  image: registry.marigold-tea.example/data/intake:2.0.2
  replicas: 2
  ports: {http: 8300}
  env: {BATCH_ROWS: "5000", FLUSH_S: "10"}
  secrets: {WRITE_KEY: data-intake-key}
  resources: {cpu_millis: 500, memory_mb: 512}
  health: {path: /healthz, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: data-hourly-load
labels: {team: data, tier: batch}
spec:
  image: registry.marigold-tea.example/data/pipelines:26.15.0
  schedule: "7 * * * *"
  command: [load, "--since", 2h]
  secrets: {WAREHOUSE_PASSWORD: data-warehouse-password}
  resources: {cpu_millis: 2000, memory_mb: 4096}
  timeout_s: 1800
  retries: 2
---
kind: job
name: data-nightly-model
labels: {team: data, tier: batch}
spec:
  image: registry.marigold-tea.example/data/pipelines:26.15.0
  schedule: "30 2 * * *"
  timezone: Europe/Lisbon
  command: [model, build, "--all"]
  secrets: {WAREHOUSE_PASSWORD: data-warehouse-password}
  resources: {cpu_millis: 8000, memory_mb: 16384}
  placement: {require: {role: batch}}
  timeout_s: 10800
---
kind: job
name: data-demand-forecast
labels: {team: data, tier: batch}
spec:
  image: registry.marigold-tea.example/data/forecast:0.22.1
  schedule: "0 5 * * 1"
  timezone: Europe/Lisbon
  command: [forecast, "--weeks", "8"]
  resources: {cpu_millis: 12000, memory_mb: 24576}
  placement: {require: {role: batch}}
  timeout_s: 14400
---
kind: job
name: data-dashboards
labels: {team: data, tier: front}
spec:
  image: docker.io/metabase/metabase:v0.54.5
  replicas: 1
  ports: {http: 3001}
  env: {MB_DB_TYPE: postgres, MB_DB_HOST: shop-db-replica}
  secrets: {MB_ENCRYPTION_SECRET_KEY: data-dashboards-key}
  resources: {cpu_millis: 1000, memory_mb: 2048}
  health: {path: /api/health, port: http, interval_s: 15, timeout_s: 5}
---
kind: job
name: data-gdpr-erase
labels: {team: data, tier: batch}
spec:
  image: registry.marigold-tea.example/data/pipelines:26.15.0
  schedule: "45 3 * * *"
  timezone: Europe/Lisbon
  command: [erase, "--requested-before", 24h]
  secrets: {WAREHOUSE_PASSWORD: data-warehouse-password}
  resources: {cpu_millis: 500, memory_mb: 1024}
  timeout_s: 3600
