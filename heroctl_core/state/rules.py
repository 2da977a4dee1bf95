"""Map each kind of command to the function (its "rule") that applies it to the state.

This module also defines the rules for jobs, catalog nodes and transactions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from .. import limits
from ..base.codec import pack
from ..base.kinds import KINDS, Kind
from . import (
    acl,
    backups,
    ingress,
    locks,
    metrics,
    secrets,
    shared_config,
    staging,
    tasks,
    versions,
)
from . import acl_commands as grants
from . import cluster_commands as cluster
from . import commands as c
from . import lock_commands as lock_kinds
from .audit import apply_audit_only
from .command_kinds import FIELD_COUNTS
from .commands import EXPECT
from .compatibility import is_command_kind_in_version, is_expectation_table_in_version
from .extension_rules import commit_effects, restore_row
from .old_logs import call_extension
from .prefixes import delete_prefix
from .rows import (
    BACKUPS,
    RuleViolation,
    StateRows,
    check_name,
    describe_row,
    quote_field,
    require_bytes,
    require_labels,
    require_text,
)
from .staged_changes import stage_changes

Rule = Callable[[StateRows, list[Any]], None]
RowAddress = tuple[str, str]  # table and key

STATES: Final = ("ready", "lost")
_OBSERVED_NODE_FIELDS: Final = KINDS["node"].optional_fields


def put_node(rows: StateRows, body: list[Any]) -> None:
    """Write a catalog node, which is a machine that runs jobs rather than a Raft member.

    The body is [name, address, labels, resources, expect].
    """
    name, address, labels, resources, expect = body
    check_name("node", name)
    address = require_text(f"node {name}: address", address)
    labels = require_labels("label", labels)
    resources = _validate_node_resources(f"node {name}: resource", resources)
    fields = {"address": address, "labels": labels, "resources": resources}
    old = rows.get_row("nodes", name, expect) or {}
    fields |= {key: old[key] for key in _OBSERVED_NODE_FIELDS if key in old}
    rows.put("nodes", name, rows.encode_row(old or None, fields))


def put_node_state(rows: StateRows, body: list[Any]) -> None:
    """Write whether a node is ready or lost. The body is [name, state, was, ttl_s].

    As with the status of a job, the row's revision does not change.
    """
    name, state, was, ttl_s = body
    check_name("node", name)
    if state not in STATES:
        allowed = ", ".join(STATES)
        raise RuleViolation(
            "invalid", f"node {name}: state is {quote_field(state)}, allowed: {allowed}"
        )
    if ttl_s is not None and (type(ttl_s) is not int or ttl_s < 1):
        raise RuleViolation(
            "invalid", f"node {name}: ttl_s is {quote_field(ttl_s)}, not a positive integer"
        )
    row = rows.require_row("nodes", name, None)
    current_state = row.get("state")
    if current_state != was:
        expected = was if type(was) is str else quote_field(was)
        raise RuleViolation("conflict", f"node {name} is in state {current_state}, not {expected}")
    observed = {"state": state, "state_ms": rows.time_ms, "ttl_s": ttl_s}
    row = {**row, **observed}
    if ttl_s is None:
        del row["ttl_s"]
    rows.put("nodes", name, pack(dict(sorted(row.items()))))


def expire_node(rows: StateRows, body: list[Any]) -> None:
    """Delete a node if it has been lost since a given time. The body is [name, lost_ms]."""
    name, lost_ms = body
    check_name("node", name)
    row = rows.require_row("nodes", name, None)
    if row.get("state") != "lost" or row["state_ms"] != lost_ms:
        raise RuleViolation("conflict", f"node {name} has sent another heartbeat")
    rows.delete("nodes", name)


def _validate_node_resources(context: str, value: object) -> dict[str, int | float]:
    """Validate a map of text to finite numbers, and return it in canonical order."""
    if type(value) is not dict:
        raise RuleViolation("invalid", f"{context}s must be a map of text to numbers")
    for key, number in value.items():
        if type(key) is not str or not key or type(number) not in (int, float):
            raise RuleViolation("invalid", f"{context} {key!r} must be a number")
        if not math.isfinite(number):
            raise RuleViolation("invalid", f"{context} {key} is {number}, which JSON cannot hold")
        if not -(2**63) <= number < 2**63:
            raise RuleViolation("invalid", f"{context} {key} is beyond 64 bits")
    return {key: value[key] for key in sorted(value)}


def put_job(rows: StateRows, body: list[Any]) -> None:
    """Write a job. The body is [name, spec, labels, expect]."""
    name, spec, labels, expect = body
    check_name("job", name)
    require_bytes("spec", spec)
    fields = {"labels": require_labels("label", labels), "spec": spec}
    versions.put(rows, "jobs", name, fields, expect)


def put_status(kind: Kind, rows: StateRows, body: list[Any]) -> None:
    """Write the status of a job or a catalog node. The body is [name, status].

    The row's revision does not change, so a status update never conflicts with a change to the
    spec.
    """
    name, status = body
    check_name(kind.name, name)
    require_bytes("status", status)
    row = rows.require_row(kind.table, name, None)
    row |= {"status": status, "status_ms": rows.time_ms}
    if kind.name == "node" or rows.command_version >= 4:
        row["status_revision"] = rows.revision + 1
    rows.put(kind.table, name, versions.pack_versioned_row(row))


def delete_job(rows: StateRows, body: list[Any]) -> None:
    """Delete a job that no ingress route refers to. The body is [name, expect]."""
    name, expect = body
    check_name("job", name)
    rows.require_row("jobs", name, expect)
    if name in rows.job_references:
        route = min(rows.job_references.keys[name])
        raise RuleViolation("conflict", f"job {name} is used by {describe_row('ingress', route)}")
    rows.delete("jobs", name)


def apply_transaction(rows: StateRows, body: list[Any], rules: Mapping[int, Rule]) -> None:
    """Apply the operations of a transaction atomically. The body is [[[kind, body], ...]].

    `rules` maps each kind of command allowed in a transaction to the function that applies it. Each
    row may be written only once. A rejection names the number of the failing operation.

    Checks that depend on the final state run after the last operation. This lets two ingress routes
    swap their hosts and paths, for example.
    """
    (operations,) = body
    if type(operations) is not list or not operations:
        raise RuleViolation("invalid", "a transaction must be a non-empty list of operations")
    if len(operations) > limits.TRANSACTION_OPERATIONS:
        raise RuleViolation(
            "too_large",
            f"the transaction has {len(operations)} operations, the limit is "
            f"{limits.TRANSACTION_OPERATIONS}",
        )
    written: set[RowAddress] = set()
    with rows.rollback_on_error(), _collect_deferred_checks(rows) as checks:
        for number, operation in enumerate(operations, 1):
            try:
                _apply_transaction_operation(rows, operation, rules, written)
            except RuleViolation as refusal:
                raise RuleViolation(
                    refusal.reason, f"operation {number}: {refusal.message}"
                ) from refusal
        for check in checks:
            check()


@contextmanager
def _collect_deferred_checks(rows: StateRows) -> Iterator[list[Callable[[], None]]]:
    checks = rows.deferred_checks = []
    try:
        yield checks
    finally:
        rows.deferred_checks = None


def _apply_transaction_operation(
    rows: StateRows, operation: object, rules: Mapping[int, Rule], written_rows: set[RowAddress]
) -> None:
    """Apply one operation of a transaction, and add the row it writes to `written_rows`.

    The transaction is rejected if an earlier operation wrote the same row.
    """
    if type(operation) is not list or len(operation) != 2 or type(operation[1]) is not list:
        raise RuleViolation("invalid", "an operation must be a kind and a list")
    kind, body = operation
    if kind == EXPECT:
        _check_expected_revision(rows, body, written_rows)
        return
    rule = rules.get(kind) if type(kind) is int else None
    if rule is None or not is_command_kind_in_version(kind, rows.command_version):
        quoted = quote_field(kind)
        raise RuleViolation(
            "invalid", f"a command of kind {quoted} cannot be part of a transaction"
        )
    if len(body) != FIELD_COUNTS[kind]:
        raise RuleViolation(
            "invalid", f"command kind {kind} needs a list of {FIELD_COUNTS[kind]} fields"
        )
    first_event = len(rows.events)
    rule(rows, body)
    for _, table, key, *_ in rows.events[first_event:]:
        if (table, key) in written_rows:
            raise RuleViolation("invalid", f"{describe_row(table, key)} is written twice")
        written_rows.add((table, key))


def _check_expected_revision(
    rows: StateRows, body: list[Any], written_rows: set[RowAddress]
) -> None:
    """Reject the transaction unless a row is at the given revision, or absent if that is 0."""
    if (
        len(body) != 3
        or type(body[0]) is not str
        or not is_expectation_table_in_version(body[0], rows.command_version)
        or body[2] is None
    ):
        raise RuleViolation("invalid", "an expectation must be a table, a name and a revision")
    table, key, revision = body
    check_name(table, key)
    if (table, key) in written_rows:
        raise RuleViolation("invalid", f"{describe_row(table, key)} is written by this transaction")
    rows.get_row(table, key, revision)


def _put_versioned_value(kind: Kind, rows: StateRows, body: list[Any]) -> None:
    """Write a versioned row with one encoded field. The body is [name, value, expect]."""
    name, value, expect = body
    check_name(kind.name, name)
    fields = {kind.encoded_field: require_bytes(kind.encoded_field, value)}
    versions.put(rows, kind.table, name, fields, expect)


def _build_delete_handler(table: str, noun: str) -> Rule:
    return lambda rows, body: rows.apply_deletion(table, noun, body)


def _build_default_command_handler(command: type[c.Command], kind: Kind) -> Rule:
    if issubclass(command, c.Deletion):
        return _build_delete_handler(kind.table, kind.name)
    if issubclass(command, c.Reversion):
        return lambda rows, body: versions.revert(rows, kind.table, kind.name, body)
    is_single_value = kind.is_versioned and kind.fields == (kind.encoded_field,)
    if is_single_value and command.__match_args__ == ("name", kind.encoded_field, "expect"):
        return partial(_put_versioned_value, kind)
    raise TypeError(f"{command.__name__} needs a rule of its own: no default handler can apply it")


def _build_acl_delete_handler(noun: str) -> Rule:
    return lambda rows, body: acl.delete_policy_or_role_if_unused(rows, noun, body)


_CUSTOM_ROW_RULES: Final[dict[type[c.Command], Rule]] = {
    c.PutJob: put_job,
    c.DeleteJob: delete_job,
    c.PutSecret: secrets.put_secret,
    c.PutIngress: ingress.put_ingress,
    c.DeleteIngress: ingress.delete_ingress,
    c.PutNode: put_node,
    c.PutTask: tasks.put_task,
}
_ROW_RULES: Final = {
    command: _CUSTOM_ROW_RULES.get(command) or _build_default_command_handler(command, kind)
    for command, kind in c.ROW_COMMANDS.items()
}
_TRANSACTION_RULES: Final[dict[type[c.Command], Rule]] = {
    command: _ROW_RULES[command]
    for command, kind in c.ROW_COMMANDS.items()
    if kind.is_transactional and not issubclass(command, c.Reversion)
} | {
    c.ClaimIngress: ingress.claim_ingress,
    c.CommitEffects: commit_effects,
    c.RestoreRow: restore_row,
}
_RULES: Final[dict[type[c.Command], Rule]] = {
    **_ROW_RULES,
    c.ClaimIngress: ingress.claim_ingress,
    c.PutSecretValue: secrets.put_secret_value,
    c.DeletePrefixOfSecrets: partial(delete_prefix, KINDS["secret"]),
    c.DeletePrefixOfSettings: partial(delete_prefix, KINDS["setting"]),
    grants.PutPolicy: acl.put_policy,
    grants.DeletePolicy: _build_acl_delete_handler("policy"),
    grants.PutToken: acl.put_token,
    grants.DeleteToken: acl.delete_token,
    c.AppendMetrics: metrics.append_metrics,
    c.ExpireMetrics: metrics.expire_metrics,
    c.PutKeyring: secrets.put_keyring,
    c.DeleteMetrics: metrics.delete_metrics,
    c.PutJobStatus: partial(put_status, KINDS["job"]),
    c.PutNodeStatus: partial(put_status, KINDS["node"]),
    c.CloseKeyring: secrets.put_keyring_with_single_data_key,
    c.ResealSecret: secrets.replace_secret_ciphertexts,
    c.NoteTask: tasks.put_task_as_holder,
    grants.PutRole: acl.put_role,
    grants.DeleteRole: _build_acl_delete_handler("role"),
    grants.Bootstrap: acl.bootstrap,
    cluster.PutBackupRecord: backups.put_backup_record,
    **dict.fromkeys(
        (cluster.SaveSnapshot, cluster.RemoveMember, cluster.TransferLeader), apply_audit_only
    ),
    c.PutNodeState: put_node_state,
    c.ExpireNode: expire_node,
    cluster.DeleteBackupRecord: _build_delete_handler(BACKUPS, backups.NOUN),
    cluster.PutSharedConfig: shared_config.put_shared_config,
    cluster.StageRows: staging.stage_rows,
    cluster.StageEmptyRows: staging.stage_empty_rows,
    cluster.CommitRestore: staging.commit_restore,
    c.CallExtension: call_extension,
    c.CommitEffects: commit_effects,
    c.RestoreRow: restore_row,
    c.StageChanges: stage_changes,
    cluster.AbortRestore: staging.abort_restore,
    lock_kinds.TakeLock: locks.acquire_lock,
    lock_kinds.DropLocks: locks.release_locks,
    lock_kinds.HoldLock: locks.hold_lock,
    lock_kinds.ReleaseLock: locks.release_hold,
    lock_kinds.BreakLock: locks.break_lock,
    c.Transaction: partial(
        apply_transaction,
        rules={command.kind: rule for command, rule in _TRANSACTION_RULES.items()},
    ),
}
RULES: Final = {command.kind: rule for command, rule in _RULES.items()}
