"""The commands that change access control. See state/commands.py for the conventions."""

from __future__ import annotations

from dataclasses import field
from typing import Any

from .commands import Command, Deletion, command


@command(5, since_schema=3)
class PutPolicy(Command):
    """Write a policy. Each rule has a resource, a name, actions and an effect."""

    name: str
    rules: list[dict[str, Any]]
    expect: int | None = None


@command(6, since_schema=3)
class DeletePolicy(Deletion):
    """Delete a policy that no token or role uses."""


@command(7, since_schema=3, added_fields={"roles": 4})
class PutToken(Command):
    """Write a token. `secret_hash` is the SHA-256 hash of its secret."""

    accessor: str
    name: str
    secret_hash: bytes
    policies: list[str]
    expires_ms: int | None = None
    expect: int | None = None
    roles: list[str] = field(default_factory=list)


@command(8, since_schema=3)
class DeleteToken(Command):
    """Delete a token, which revokes it."""

    accessor: str
    expect: int | None = None


@command(23, since_schema=4)
class PutRole(Command):
    """Write a role, which is a named list of policies."""

    name: str
    policies: list[str]
    expect: int | None = None


@command(24, since_schema=4)
class DeleteRole(Deletion):
    """Delete a role that no token uses."""


@command(25, since_schema=4)
class Bootstrap(Command):
    """Create the first administrator token. With `revoke`, also delete all other tokens."""

    accessor: str
    secret_hash: bytes
    revoke: bool = False
