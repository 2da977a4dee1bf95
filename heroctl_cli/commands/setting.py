"""`heroctl setting`: manage configuration values for services."""

from __future__ import annotations

from ..resource import build_resource_group

command = build_resource_group(
    "setting",
    "Manage configuration values for your services. A setting is a named JSON value. Use heroctl "
    "secret for confidential values.",
    {"VALUE": "value"},
)
