"""`heroctl ingress`: manage the routes that map external hosts and paths to jobs."""

from __future__ import annotations

from ..resource import build_resource_group
from .ingress_write import forget_proxy, write_ingress

command = build_resource_group(
    "ingress",
    "Manage ingress routes, which map hosts and paths to jobs.",
    {"HOST": "host", "PATH": "path", "JOB": "job", "PORT": "port", "TLS": "tls"},
)
command.add_command(write_ingress)
command.add_command(forget_proxy)
