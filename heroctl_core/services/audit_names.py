"""Name the users and tokens that audit records otherwise identify only by their ids.

The node that receives a request looks the names up, because a user id can mean another person on
another machine, and a deleted token leaves no row.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cached_property
from typing import Final

from ..state.acl import BOOTSTRAP
from ..state.acl_commands import Bootstrap, DeleteToken, PutToken
from ..state.audit import Audit, AuditNames, Record
from ..state.commands import CloseKeyring, Command, PutKeyring
from ..state.permissions import TOKEN_PREFIX
from .access_control.authorization import OPERATOR, Actor
from .access_control.grants import FindAclRow

_ROOT: Final = "local:0"
_LOCAL_USER: Final = re.compile("local:([0-9]{1,10})")
_DESCRIPTIONS: Final = {PutKeyring.kind: "add data key", CloseKeyring.kind: "retire old data keys"}


def look_up_names(command: Command, actor: Actor, find: FindAclRow) -> AuditNames:
    """Return the names to store with the audit record of a command that is about to be proposed."""
    return AuditNames(_look_up_user(actor.name), _look_up_revoked_token(command, find))


def _look_up_user(actor: str) -> str:
    if actor != _ROOT and (match := _LOCAL_USER.fullmatch(actor)):
        import pwd  # Clients also import this module, and Windows has no pwd.

        with suppress(KeyError):
            name = pwd.getpwuid(int(match[1])).pw_name
            return name if name.isprintable() else ""
    return ""


def _look_up_revoked_token(command: Command, find: FindAclRow) -> str:
    if not isinstance(command, PutToken | DeleteToken):
        return ""
    if (row := find(TOKEN_PREFIX + command.accessor)) is None:
        return ""
    keeps_secret = isinstance(command, PutToken) and command.secret_hash == row["secret_hash"]
    return "" if keeps_secret else str(row["name"])


def get_actor_name(record: Record) -> str:
    """Return the name of a record's user or token, or `node` for the node's own process."""
    actor, source = record[3:5]
    if (actor, source) == (OPERATOR.name, OPERATOR.source):
        return "node"
    return "root" if actor == _ROOT else AuditNames.from_record(record).user or str(actor)


class RecordDescriber:
    """Describes the records of one audit log whose command and subject say too little."""

    def __init__(self, audit: Audit) -> None:
        self._audit = audit

    def describe(self, record: Record) -> str:
        """Return what happened to a token or data key, or "" if there is nothing to add."""
        kind, subject = record[5:7]
        token = AuditNames.from_record(record).revoked_token
        if kind == PutToken.kind and token:
            return f"replace token {subject}"
        if kind == DeleteToken.kind and (name := token or self._token_names.get(subject)):
            return f"delete token {name} ({subject})"
        if kind == Bootstrap.kind:
            accessor, space, scope = subject.partition(" ")
            return f"bootstrap token {BOOTSTRAP} ({accessor}){space}{scope}"
        return _DESCRIPTIONS.get(kind, "")

    @cached_property
    def _token_names(self) -> dict[str, str]:
        """The tokens that the log has seen written, by accessor, for records without names."""
        names = {}
        for record in self._audit.security.iter_newest_first():
            kind, subject = record[5:7]
            if kind == PutToken.kind:
                name, _, accessor = subject.removesuffix(")").rpartition(" (")
                names[accessor] = name
            elif kind == Bootstrap.kind:
                names[subject.partition(" ")[0]] = BOOTSTRAP
        return names
