"""The permissions that each command requires."""

from __future__ import annotations

from typing import Any, Final

from ...base.kinds import KINDS
from ...errors import CommandRejected
from ...state import acl_commands as acl
from ...state import cluster_commands as cluster
from ...state import commands as c
from ...state import lock_commands as locks
from ...state.command_kinds import from_operation
from ...state.commands import Command
from ...state.compatibility import EXPECTATION_TABLES
from ...state.rows import LOCKS
from ...values.jobs.setting_prefixes import PROXIES_PREFIX
from .authorization import Actor, check_actor_type, check_permission

_REQUIRED_PERMISSIONS: Final[dict[type[Command], tuple[str, str]]] = {
    **{
        command: ("delete" if issubclass(command, c.Deletion) else "write", kind.resource)
        for command, kind in c.ROW_COMMANDS.items()
    },
    acl.PutPolicy: ("write", "acl"),
    acl.DeletePolicy: ("delete", "acl"),
    acl.PutToken: ("write", "acl"),
    acl.DeleteToken: ("delete", "acl"),
    c.AppendMetrics: ("write", "metrics"),
    c.ExpireMetrics: ("delete", "metrics"),
    c.PutSecretValue: ("write", "secret"),
    c.PutKeyring: ("write", "operator"),
    c.DeleteMetrics: ("delete", "metrics"),
    c.PutJobStatus: ("status", "job"),
    c.CloseKeyring: ("write", "operator"),
    c.ResealSecret: ("write", "operator"),
    c.NoteTask: ("write", "task"),
    acl.PutRole: ("write", "acl"),
    acl.DeleteRole: ("delete", "acl"),
    acl.Bootstrap: ("*", "*"),
    cluster.SaveSnapshot: ("save", "snapshot"),
    cluster.RemoveMember: ("delete", "operator"),
    cluster.TransferLeader: ("write", "operator"),
    c.PutNodeState: ("status", "node"),
    c.PutNodeStatus: ("run", "node"),
    c.ExpireNode: ("delete", "node"),
    cluster.PutBackupRecord: ("write", "backup"),
    cluster.DeleteBackupRecord: ("delete", "backup"),
    cluster.PutSharedConfig: ("*", "*"),
    **dict.fromkeys((c.CallExtension, c.CommitEffects, c.RestoreRow), ("write", "extension")),
    **dict.fromkeys(
        (locks.TakeLock, locks.DropLocks, locks.BreakLock, locks.HoldLock, locks.ReleaseLock),
        ("write", "lock"),
    ),
    **dict.fromkeys(
        (cluster.StageRows, cluster.StageEmptyRows, cluster.CommitRestore, cluster.AbortRestore),
        ("restore", "snapshot"),
    ),
}


_CLUSTER_WIDE_COMMANDS: Final = (
    cluster.PutSharedConfig,
    *(c.ExpireMetrics, c.PutKeyring, c.CloseKeyring, acl.Bootstrap, cluster.SaveSnapshot),
    *(cluster.StageRows, cluster.StageEmptyRows, cluster.CommitRestore, cluster.AbortRestore),
)

# The resource type of each table that an expectation may refer to.
_RESOURCES: Final = {k.table: k.resource for k in KINDS.values() if k.table in EXPECTATION_TABLES}


def check_command_permissions(
    actor: Actor, command: Command, token_name: str | None = None
) -> None:
    """Raise CommandRejected unless the actor has every permission that the command requires.

    A DeleteToken command carries only the token's id, so `token_name` supplies its name.
    """
    check_actor_type(actor)
    if actor.operator:
        return
    if isinstance(command, c.Transaction):
        for operation in command.operations:
            _authorize_transaction_operation(actor, operation)
        return
    if type(command) not in _REQUIRED_PERMISSIONS:
        raise CommandRejected("invalid", f"{type(command).__name__} is not a command")
    action, resource = _REQUIRED_PERMISSIONS[type(command)]
    for name in _list_affected_resource_names(command, token_name):
        check_write_permission(actor, action, resource, name)
        if resource == "setting" and name.startswith("heroctl/"):
            from .allocations import check_reserved_setting

            check_reserved_setting(actor, action, name)
    if isinstance(command, c.RestoreRow):  # `write` alone allows only what `apply` allows.
        check_permission(actor, "restore", "snapshot", "*")


def check_write_permission(actor: Actor, action: str, resource: str, name: str) -> None:
    """Raise Denied unless the actor may write or delete this row."""
    if resource == "setting" and name.startswith(PROXIES_PREFIX):
        # A proxy's record holds up rollouts and releases replicas, which no other setting can.
        action = "status"
        resource = "ingress"
        name = name.removeprefix(PROXIES_PREFIX)
    check_permission(actor, action, resource, name)


def _authorize_transaction_operation(actor: Actor, operation: list[Any]) -> None:
    if operation[0] == c.EXPECT:
        # A caller who may not read a row must not be able to guess its revision.
        table, name, _ = operation[1]
        actor.check("write" if table == LOCKS else "read", _RESOURCES[table], name)
    else:
        check_command_permissions(actor, from_operation(operation))


def _list_affected_resource_names(command: Command, token_name: str | None) -> list[str]:
    if isinstance(command, c.AppendMetrics):
        return sorted({str(sample[0]) for sample in command.samples})
    if isinstance(command, c.DeleteMetrics):
        return [command.series]
    if isinstance(command, _CLUSTER_WIDE_COMMANDS):
        return ["*"]  # The command concerns no single row, so it needs a rule for all names.
    if isinstance(command, c.Transaction):
        raise TypeError("cannot list the affected names of a transaction; check each operation")
    if isinstance(command, locks.DropLocks):
        return [str(name) for name, _ in command.locks]
    if isinstance(command, acl.DeleteToken):
        return [token_name or command.accessor]
    return [command.name]
