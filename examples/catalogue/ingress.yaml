# Routes for external traffic.
kind: ingress
name: shop
host: shop.marigold-tea.example
path: /
job: shop-web
port: 8080
tls: true
---
kind: ingress
name: shop-api
host: shop.marigold-tea.example
path: /api
job: shop-api
port: 8081
tls: true
---
kind: ingress
name: shop-images
host: img.marigold-tea.example
path: /
job: shop-images
port: 8083
tls: true
---
kind: ingress
name: shop-search
host: shop.marigold-tea.example
path: /search
job: shop-search
port: 8082
tls: true
---
kind: ingress
name: pay-callbacks
host: pay.marigold-tea.example
path: /callbacks
job: pay-webhooks
port: 9012
tls: true
---
kind: ingress
name: carrier-callbacks
host: parcels.marigold-tea.example
path: /
job: ship-carrier-webhooks
port: 8212
tls: true
---
kind: ingress
name: help-desk
host: help.marigold-tea.example
path: /
job: care-desk
port: 8400
tls: true
---
kind: ingress
name: grafana
host: grafana.marigold-tea.internal
path: /
job: ops-grafana
port: 3000
tls: true
---
kind: ingress
name: acme-challenge
host: shop.marigold-tea.example
path: /.well-known/acme-challenge
job: ops-acme
port: 8999
tls: false
