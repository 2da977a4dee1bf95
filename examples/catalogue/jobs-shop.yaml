# Jobs of the shop team: customer-facing services.
kind: job
name: shop-web
labels: {team: shop, tier: front}
spec:
  image: registry.marigold-tea.example/shop/web:2.14.3
  replicas: 4
  ports: {http: 8080}
  env: {API_URL: "http://shop-api:8081", LOG_LEVEL: info, NODE_ENV: production}
  resources: {cpu_millis: 500, memory_mb: 512}
  health: {path: /healthz, port: http, interval_s: 5, timeout_s: 2}
  update: {strategy: rolling, max_unavailable: 1}
---
kind: job
name: shop-api
labels: {team: shop, tier: back}
spec:
  image: registry.marigold-tea.example/shop/api:5.2.0
  replicas: 4
  ports: {http: 8081, metrics: 9100}
  env: {DB_HOST: shop-db, CACHE_HOST: shop-cache, WORKERS: "8"}
  secrets: {DB_PASSWORD: shop-db-password, SESSION_KEY: shop-session-key}
  resources: {cpu_millis: 1000, memory_mb: 1024}
  health: {path: /livez, port: http, interval_s: 5, timeout_s: 2}
---
kind: job
name: shop-search
labels: {team: shop, tier: back}
spec:
  image: registry.marigold-tea.example/shop/search:1.9.1
  replicas: 2
  ports: {http: 8082}
  env: {INDEX_PATH: /data/index, REFRESH_S: "300"}
  resources: {cpu_millis: 1500, memory_mb: 4096}
  volumes: [{name: search-index, path: /data, size_gb: 20}]
  health: {path: /healthz, port: http, interval_s: 10, timeout_s: 3}
---
kind: job
name: shop-images
labels: {team: shop, tier: front}
spec:
  image: registry.marigold-tea.example/shop/images:0.31.0
  replicas: 2
  ports: {http: 8083}
  env: {BUCKET: shop-images, MAX_PIXELS: "25000000"}
  secrets: {SIGNING_KEY: shop-image-signing-key}
  resources: {cpu_millis: 2000, memory_mb: 2048}
  health: {path: /healthz, port: http, interval_s: 10, timeout_s: 5}
---
kind: job
name: shop-cart
labels: {team: shop, tier: back}
spec:
  image: registry.marigold-tea.example/shop/cart:3.0.7
  replicas: 3
  ports: {grpc: 8084}
  env: {CACHE_HOST: shop-cache, CART_TTL_H: "72"}
  resources: {cpu_millis: 300, memory_mb: 256}
  health: {grpc: cart.Health, port: grpc, interval_s: 5, timeout_s: 2}
---
kind: job
name: shop-cache
labels: {team: shop, tier: store}
spec:
  image: docker.io/library/valkey:8.1.1
  replicas: 2
  ports: {redis: 6379}
  args: ["--maxmemory", 2gb, "--maxmemory-policy", allkeys-lru]
  secrets: {REQUIREPASS: shop-cache-password}
  resources: {cpu_millis: 500, memory_mb: 2560}
  health: {tcp: redis, interval_s: 5, timeout_s: 1}
---
kind: job
name: shop-db
labels: {team: shop, tier: store, backup: pg-dump}
spec:
  image: docker.io/library/postgres:16.9
  replicas: 1
  ports: {postgres: 5432}
  env: {POSTGRES_DB: shop, POSTGRES_USER: shop}
  secrets: {POSTGRES_PASSWORD: shop-db-password}
  resources: {cpu_millis: 4000, memory_mb: 16384}
  volumes: [{name: shop-db, path: /var/lib/postgresql/data, size_gb: 200}]
  placement: {require: {disk: nvme}}
  health: {command: [pg_isready, -U, shop], interval_s: 10, timeout_s: 5}
---
kind: job
name: shop-db-replica
labels: {team: shop, tier: store}
spec:
  image: docker.io/library/postgres:16.9
  replicas: 1
  ports: {postgres: 5433}
  env: {PRIMARY_HOST: shop-db, REPLICATION_SLOT: replica_1}
  secrets: {POSTGRES_PASSWORD: shop-db-password}
  resources: {cpu_millis: 2000, memory_mb: 8192}
  volumes: [{name: shop-db-replica, path: /var/lib/postgresql/data, size_gb: 200}]
  placement: {require: {disk: nvme}, apart_from: [shop-db]}
  health: {command: [pg_isready], interval_s: 10, timeout_s: 5}
---
kind: job
name: shop-mailer
labels: {team: shop, tier: worker}
spec:
  image: registry.marigold-tea.example/shop/mailer:1.4.2
  replicas: 2
  env: {QUEUE: mail, FROM: orders@marigold-tea.example}
  secrets: {SMTP_PASSWORD: shop-smtp-password}
  resources: {cpu_millis: 100, memory_mb: 192}
---
kind: job
name: shop-sitemap
labels: {team: shop, tier: batch}
spec:
  image: registry.marigold-tea.example/shop/tools:5.2.0
  schedule: "20 4 * * *"
  timezone: Europe/Lisbon
  command: [sitemap, "--write", s3://shop-images/sitemap.xml]
  resources: {cpu_millis: 500, memory_mb: 512}
  timeout_s: 900
---
kind: job
name: shop-cart-sweeper
labels: {team: shop, tier: batch}
spec:
  image: registry.marigold-tea.example/shop/cart:3.0.7
  schedule: "*/15 * * * *"
  command: [cart, sweep, "--older-than", 72h]
  resources: {cpu_millis: 200, memory_mb: 128}
  timeout_s: 300
