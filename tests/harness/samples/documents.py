"""Documents of resources, as users write them."""

from __future__ import annotations

from typing import Any

JOB = "kind: job\nname: {}\nspec: {{image: web:1, replicas: 3}}\n"
WEB = {"kind": "job", "labels": {"team": "shop"}, "spec": {"image": "web:2", "replicas": 3}}
DOCUMENTS: list[tuple[str, dict[str, Any]]] = [
    ("/v1/jobs/web", WEB),
    ("/v1/secrets/db", {"value": "hünter2", "metadata": {"owner": "x"}}),
    ("/v1/acl/policies/deployers",
     {"rules": [{"resource": "job", "name": "*", "actions": ["read"], "effect": "deny"}]}),
    ("/v1/ingress/shop",
     {"host": "shop.example.org", "path": "/", "job": "web", "port": 8080, "tls": True}),
    ("/v1/nodes/node-1",
     {"address": "10.20.0.11", "labels": {"zone": "a"}, "resources": {"cpu": 16}}),
    ("/v1/settings/shop", {"value": {"orders_per_minute": 120}}),
]  # fmt: skip
