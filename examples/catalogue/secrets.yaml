# Every value in this file is made up and starts with "fake". Pass real secrets on standard input,
# so that they are never written to a file:  heroctl secret put -f -
kind: secret
name: shop-db-password
value: "fake: reads-like-a-password-1"
metadata: {owner: shop, rotated: "2026-02-11"}
---
kind: secret
name: shop-session-key
value: "fake: sessions-are-signed-with-this"
metadata: {owner: shop, rotated: "2026-01-07"}
---
kind: secret
name: shop-image-signing-key
value: "fake: image-urls-are-signed-with-this"
metadata: {owner: shop, rotated: "2025-11-20"}
---
kind: secret
name: shop-cache-password
value: "fake: reads-like-a-password-2"
metadata: {owner: shop, rotated: "2026-02-11"}
---
kind: secret
name: shop-smtp-password
value: "fake: reads-like-a-password-3"
metadata: {owner: shop, rotated: "2025-09-02"}
---
kind: secret
name: pay-db-password
value: "fake: reads-like-a-password-4"
metadata: {owner: payments, rotated: "2026-03-01"}
---
kind: secret
name: pay-provider-key
value: "fake: sk_example_0000000000000000"
metadata: {owner: payments, rotated: "2026-03-15"}
---
kind: secret
name: pay-webhook-secret
value: "fake: whsec_example_000000000000"
metadata: {owner: payments, rotated: "2026-03-15"}
---
kind: secret
name: pay-bank-sftp-key
value: |
  fake: -----BEGIN EXAMPLE KEY-----
  bm90IGEga2V5LCBvbmx5IGFuIGV4YW1wbGUgb2Ygb25l
  -----END EXAMPLE KEY-----
metadata: {owner: payments, rotated: "2025-12-01"}
---
kind: secret
name: pay-card-key
value_base64: ZmFrZSBwYXktY2FyZC1rZXkuLi4uLi4uLi4uLi4uLi4=  # fake pay-card-key
metadata: {owner: payments, rotated: "2026-01-31"}
---
kind: secret
name: pay-card-hmac-key
value_base64: ZmFrZSBwYXktY2FyZC1obWFjLWtleS4uLi4uLi4uLi4=  # fake pay-card-hmac-key
metadata: {owner: payments, rotated: "2026-01-31"}
---
kind: secret
name: pay-invoice-signing-key
value: "fake: invoices-are-signed-with-this"
metadata: {owner: payments, rotated: "2025-10-10"}
---
kind: secret
name: ship-db-password
value: "fake: reads-like-a-password-5"
metadata: {owner: fulfilment, rotated: "2026-02-11"}
---
kind: secret
name: ship-carrier-tokens
value: '{"ctt": "fake-0001", "dpd": "fake-0002", "gls": "fake-0003"}'
metadata: {owner: fulfilment, rotated: "2026-04-02"}
---
kind: secret
name: data-warehouse-password
value: "fake: reads-like-a-password-6"
metadata: {owner: data, rotated: "2026-02-20"}
---
kind: secret
name: data-intake-key
value: "fake: intake-key-0000"
metadata: {owner: data, rotated: "2025-08-18"}
---
kind: secret
name: data-dashboards-key
value: "fake: dashboards-key-0000000000000000"
metadata: {owner: data, rotated: "2025-08-18"}
---
kind: secret
name: ops-acme-account-key
value: |
  fake: -----BEGIN EXAMPLE KEY-----
  bm90IGEga2V5LCBvbmx5IGFuIGV4YW1wbGUgb2Ygb25l
  -----END EXAMPLE KEY-----
metadata: {owner: platform, rotated: "2025-07-01"}
---
kind: secret
name: ops-pager-key
value: "fake: pager-routing-key-0000"
metadata: {owner: platform, rotated: "2026-01-12"}
---
kind: secret
name: ops-grafana-password
value: "fake: reads-like-a-password-7"
metadata: {owner: platform, rotated: "2026-03-22"}
---
kind: secret
name: ops-registry-secret
value: "fake: registry-http-secret-0000"
metadata: {owner: platform, rotated: "2025-07-01"}
---
kind: secret
name: ops-dump-bucket-key
value: "fake: bucket-key-0000"
metadata: {owner: platform, rotated: "2026-04-01"}
---
kind: secret
name: care-mailbox-password
value: "fake: reads-like-a-password-8"
metadata: {owner: care, rotated: "2026-02-28"}
