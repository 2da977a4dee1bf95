"""A state with rows of every kind, and one command of every kind that applies to it."""

from __future__ import annotations

from functools import cache
from typing import Any

from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.backup_records.backup_records import Run, to_json
from heroctl_core.state import acl_commands as acl
from heroctl_core.state import cluster_commands as cluster
from heroctl_core.state import commands as c
from heroctl_core.state import lock_commands as locks
from heroctl_core.state.command_kinds import to_operation
from heroctl_core.state.compatibility import EFFECTS_VERSION, VERSION
from heroctl_core.state.extensions import Extension, Refusal
from heroctl_core.state.machine import DumpState, StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Stamp
from heroctl_core.tasks.records import TaskRecord

from ..in_memory.memory_node import KEY

NOW_MS = 1_700_000_000_000
KEYRING = Keyring.create()
LEASE = b"l" * 16


def store_payload(_rows: object, payload: bytes, _stamp: object) -> dict[str, bytes] | Refusal:
    """Store any payload, or refuse one that is not UTF-8 with a message that cannot be encoded."""
    text = payload.decode(errors="surrogateescape")
    return Refusal("invalid", f"no note {text}") if "\udcc1" in text else {"note": payload}


NOTES = Extension("notes", store_payload)

_RULE = {"actions": ["read"], "effect": "allow", "name": "*", "resource": "job"}
_ROUTE = {"host": "a.org", "job": "web", "path": "/", "port": 80, "tls": True}
_TASK = TaskRecord("0 3 * * *", "UTC", NOW_MS, NOW_MS).to_bytes()
_RUN = pack_canonical(to_json(Run(NOW_MS, NOW_MS, "node-1", "00")))
_LABELS = {"team": "shop"}
_SEALED = KEYRING.seal("db", b"hunter2")
_STAMP = dict.fromkeys(("created_ms", "created_revision", "modified_ms", "revision", "version"), 1)
_JOB_ROW = pack_canonical({**_STAMP, "labels": {}, "spec": pack({})})

_SETUP: list[c.Command] = [
    c.PutKeyring(KEYRING.wrap(KEY)),
    *(c.PutJob(name, pack({"n": n}), {}) for name in ("web", "old") for n in (1, 2)),
    *(c.PutSecret("db", KEYRING.seal("db", value), {}) for value in (b"1", b"2")),
    *(c.PutSetting("limit", pack(n)) for n in (1, 2)),
    *(acl.PutPolicy(name, [_RULE]) for name in ("readers", "unused")),
    *(acl.PutRole(name, ["readers"]) for name in ("shop", "unused")),
    acl.PutToken("t1", "ci", bytes(32), ["readers"]),
    c.PutIngress("shop", _ROUTE),
    c.PutNode("n1", "10.0.0.1", {}, {}),
    c.PutNodeState("n1", "lost"),
    c.AppendMetrics([["cpu", _LABELS, [[NOW_MS - 1000, 1.0]]]]),
    c.PutTask("mails", _TASK),
    c.CallExtension("notes", 1, b"first"),
    cluster.PutBackupRecord("run/1", _RUN),
    locks.TakeLock("invoices", LEASE, "web-1", 15_000),
    locks.HoldLock("primary", b"p" * 16, "db-1", 15_000),
    cluster.StageRows("restore", "", []),
]
# The revision at which the lock was taken.
_LOCK_TOKEN = 1 + [type(command) for command in _SETUP].index(locks.TakeLock)
_TRANSACTED: list[c.Command] = [
    c.PutJob("web", pack({"image": "web:2"}), _LABELS),
    c.DeleteJob("old"),
    c.PutSecret("db", _SEALED, _LABELS),
    c.PutSetting("limit", pack([1])),
    c.PutIngress("shop", _ROUTE),
    c.PutNode("n1", "10.0.0.2", _LABELS, {"cpu": 1}),
]
_EXAMPLES: list[c.Command] = [
    *_TRANSACTED,
    c.Transaction([to_operation(part) for part in (c.Expectation("jobs", "new", 0), *_TRANSACTED)]),
    c.RevertJob("web", 1),
    c.PutJobStatus("web", pack({"running": 1})),
    c.PutSecretValue("db", _SEALED),
    c.DeleteSecret("db"),
    c.DeletePrefixOfSecrets("d"),
    c.RevertSecret("db", 1),
    c.ResealSecret("db", [_SEALED, _SEALED]),
    c.DeleteSetting("limit"),
    c.DeletePrefixOfSettings("lim"),
    c.RevertSetting("limit", 1),
    c.PutTask("mails", _TASK),
    c.NoteTask("mails", _TASK),
    c.DeleteTask("mails"),
    c.PutKeyring(KEYRING.wrap(KEY)),
    c.CloseKeyring(KEYRING.wrap(KEY), KEYRING.active),
    c.ClaimIngress("cart", {**_ROUTE, "path": "/cart"}, None, ["cart", "shop*"], ["shop-x"]),
    c.DeleteIngress("shop"),
    c.DeleteNode("n1"),
    c.PutNodeState("n1", "ready", "lost", 60),
    c.PutNodeStatus("n1", pack({"jobs": {}})),
    c.ExpireNode("n1", NOW_MS),
    c.AppendMetrics([["cpu", _LABELS, [[NOW_MS, 2.0]]]]),
    c.ExpireMetrics(1),
    c.DeleteMetrics("cpu", _LABELS),
    c.CallExtension("notes", 1, b"second"),
    c.StageChanges(0, [["note", b"large"]]),
    c.CommitEffects(
        "notes", 1, [["note", b"third"]], None, b"3", [["absent", None]], None, 0, None, b"n1", 50
    ),
    c.RestoreRow("notes", 1, "restored", b"fourth", b""),
    acl.PutPolicy("readers", [_RULE]),
    acl.DeletePolicy("unused"),
    acl.PutRole("shop", ["readers"]),
    acl.DeleteRole("unused"),
    acl.PutToken("t2", "bot", bytes(32), ["readers"], NOW_MS + 1000, None, ["shop"]),
    acl.DeleteToken("t1"),
    acl.Bootstrap("t3", bytes(32)),
    cluster.SaveSnapshot("node-1"),
    cluster.RemoveMember("node-1"),
    cluster.TransferLeader("node-1"),
    cluster.PutBackupRecord("run/2", _RUN),
    cluster.DeleteBackupRecord("run/1"),
    cluster.PutSharedConfig("settings", b"sealed"),
    cluster.StageRows("restore", "jobs", [["web", _JOB_ROW]]),
    cluster.StageEmptyRows("restore", "ext-notes", ["ann"]),
    cluster.CommitRestore("restore", 1, 1, {}, False, None, {"ext-other": 1}, True),
    cluster.AbortRestore("restore"),
    locks.TakeLock("mails", b"m" * 16, "web-1", 15_000, "note"),
    locks.DropLocks([["invoices", LEASE]]),
    locks.HoldLock("primary", b"q" * 16, "db-1", 5_000, "note"),
    locks.ReleaseLock("primary", "db-1", _LOCK_TOKEN + 1),
    locks.BreakLock("invoices", False, _LOCK_TOKEN),
]
EXAMPLE_BODIES: dict[int, list[Any]] = dict(map(to_operation, _EXAMPLES))


def apply_unchecked(machine: StateMachine, kind: int, body: list[Any], number: int = 0) -> Outcome:
    """Apply a command as if it were in the log, under the request id `number`."""
    version = EFFECTS_VERSION if kind == c.CommitEffects.kind else VERSION  # Nothing is staged.
    envelope = pack([kind, version, number.to_bytes(16), NOW_MS, "operator", "test", body])
    return machine.apply(envelope, Stamp(1, NOW_MS))


def load_dump(dump: DumpState) -> StateMachine:
    """Return a new machine with the state of a dump, after encoding and decoding it."""
    machine = StateMachine()
    view = dump.view
    machine.register([NOTES])
    machine.load_dump(
        view.rows(),
        dump.requests.to_bytes(),
        dump.audit.to_bytes(),
        revision=view.revision,
        epoch=view.epoch,
        time_ms=view.time_ms,
        versions=view.versions,
    )
    return machine


@cache
def _build_example_dump() -> DumpState:
    machine = StateMachine()
    machine.register([NOTES])
    for number, command in enumerate(_SETUP, 1):
        kind, body = to_operation(command)
        assert isinstance(apply_unchecked(machine, kind, body, number), Applied)
    return machine.dump()


def example_machine() -> StateMachine:
    """Return a new machine on which each of EXAMPLE_BODIES applies."""
    return load_dump(_build_example_dump())
