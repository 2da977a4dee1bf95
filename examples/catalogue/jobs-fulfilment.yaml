# Jobs of the fulfilment team: from payment to delivery.
kind: job
name: ship-orders
labels: {team: fulfilment, tier: back}
spec:
  image: registry.marigold-tea.example/ship/orders:3.8.0
  replicas: 3
  ports: {http: 8210}
  env: {DB_HOST: ship-db, CUT_OFF: "15:30"}
  secrets: {DB_PASSWORD: ship-db-password}
  resources: {cpu_millis: 500, memory_mb: 768}
  health: {path: /livez, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: ship-stock
labels: {team: fulfilment, tier: back}
spec:
  image: registry.marigold-tea.example/ship/stock:2.2.9
  replicas: 2
  ports: {http: 8211}
  env: {DB_HOST: ship-db, RESERVE_MIN: "20"}
  secrets: {DB_PASSWORD: ship-db-password}
  resources: {cpu_millis: 400, memory_mb: 512}
  health: {path: /livez, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: ship-carrier-webhooks
labels: {team: fulfilment, tier: front}
spec:
  image: registry.marigold-tea.example/ship/carriers:1.15.3
  replicas: 2
  ports: {http: 8212}
  env: {CARRIERS: "ctt,dpd,gls"}
  secrets: {CARRIER_TOKENS: ship-carrier-tokens}
  resources: {cpu_millis: 200, memory_mb: 256}
  health: {path: /healthz, port: http, interval_s: 10, timeout_s: 3}
---
kind: job
name: ship-labels
labels: {team: fulfilment, tier: worker}
spec:
  image: registry.marigold-tea.example/ship/labels:1.3.0
  replicas: 2
  env: {FORMAT: zpl, PRINTER_POOL: packing}
  secrets: {CARRIER_TOKENS: ship-carrier-tokens}
  resources: {cpu_millis: 300, memory_mb: 384}
---
kind: job
name: ship-db
labels: {team: fulfilment, tier: store, backup: pg-dump}
spec:
  image: docker.io/library/postgres:16.9
  replicas: 1
  ports: {postgres: 5432}
  env: {POSTGRES_DB: ship, POSTGRES_USER: ship}
  secrets: {POSTGRES_PASSWORD: ship-db-password}
  resources: {cpu_millis: 2000, memory_mb: 8192}
  volumes: [{name: ship-db, path: /var/lib/postgresql/data, size_gb: 120}]
  placement: {require: {disk: nvme, hall: b}}
  health: {command: [pg_isready, -U, ship], interval_s: 10, timeout_s: 5}
---
kind: job
name: ship-returns
labels: {team: fulfilment, tier: back}
spec:
  image: registry.marigold-tea.example/ship/returns:0.9.6
  replicas: 1
  ports: {http: 8213}
  env: {WINDOW_DAYS: "30"}
  secrets: {DB_PASSWORD: ship-db-password}
  resources: {cpu_millis: 200, memory_mb: 256}
  health: {path: /livez, port: http, interval_s: 10, timeout_s: 2}
---
kind: job
name: ship-stock-count
labels: {team: fulfilment, tier: batch}
spec:
  image: registry.marigold-tea.example/ship/stock:2.2.9
  schedule: "30 22 * * 5"
  timezone: Europe/Lisbon
  command: [stock, count, "--warehouse", all]
  resources: {cpu_millis: 500, memory_mb: 512}
  timeout_s: 7200
---
kind: job
name: ship-pick-planner
labels: {team: fulfilment, tier: batch}
spec:
  image: registry.marigold-tea.example/ship/planner:1.1.4
  schedule: "*/10 6-18 * * 1-6"
  timezone: Europe/Lisbon
  command: [plan, "--walk", shortest]
  resources: {cpu_millis: 4000, memory_mb: 2048}
  timeout_s: 540
