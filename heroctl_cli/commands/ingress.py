"""`heroctl ingress`: manage the routes that map external hosts and paths to jobs."""

from __future__ import annotations

from .ingress_forget import forget_proxy
from .ingress_write import write_ingress
from .resource import build_resource_group

command = build_resource_group(
    "ingress",
    "Manage ingress routes, which map hosts and paths to jobs.",
    {"HOST": "host", "PATH": "path", "JOB": "job", "PORT": "port", "TLS": "tls"},
)
command.add_command(write_ingress)
command.add_command(forget_proxy)
