# Access control: six policies with twelve rules in total, and the tokens that use them.
# A token's secret is printed once, when the token is created, and is not stored here.
kind: policy
name: viewers
rules:
  - {resource: job, name: "*", actions: [read]}
  - {resource: node, name: "*", actions: [read]}
  - {resource: metrics, name: "*", actions: [read]}
---
kind: policy
name: shop-deployers
rules:
  - {resource: job, name: "shop-*", actions: [read, write]}
  - {resource: ingress, name: "shop*", actions: [read, write]}
  - {resource: secret, name: "shop-*", actions: [read, write]}
---
kind: policy
name: payments-deployers
rules:
  - {resource: job, name: "pay-*", actions: [read, write]}
  - {resource: secret, name: "pay-*", actions: [read, write]}
---
kind: policy
name: data-deployers
rules:
  - {resource: job, name: "data-*", actions: [read, write]}
---
kind: policy
name: collectors
rules:
  - {resource: metrics, name: "*", actions: [write]}
---
kind: policy
name: no-card-data
rules:
  - {resource: secret, name: "pay-card-*", actions: [read, write], effect: deny}
  - {resource: job, name: "pay-vault", actions: [write], effect: deny}
---
kind: token
name: shop-ci
policies: [viewers, shop-deployers]
expires: "2099-01-01T00:00:00Z"
---
kind: token
name: payments-ci
policies: [viewers, payments-deployers]
expires: "2099-01-01T00:00:00Z"
---
kind: token
name: data-ci
policies: [viewers, data-deployers, no-card-data]
expires: "2099-01-01T00:00:00Z"
---
kind: token
name: node-collector
policies: [collectors]
---
kind: token
name: wall-screen
policies: [viewers]
