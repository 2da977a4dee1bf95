"""The forms of log entries that only earlier releases wrote. Their replay must never change.

A command's version selects the rules that apply it (compatibility.py), and a rule with several
forms checks `StateRows.command_version`. Beyond that, an old log may hold:

- Calls that every node runs. Up to 0.6.0, the log carried the payload of each extension call, and
  with 0.7.0 that of each large call. The code must be deterministic and cannot return a Reply. An
  exception stops the node, because it may have occurred on this machine only. A node needs the
  extension to restart with such a call in its log, and an offline save stops before it. A follower
  without the extension gets a Raft snapshot instead (raft/consensus/replication.py).
- Short bodies, from before fields were appended to their command (compatibility.py).
- Commands that 0.5.0 proposed unchecked, such as a lone expectation (envelope.py), or an integer of
  64 unsigned bits (invariants.py).
- Entries beyond the limit, because 0.5.0 filled it with one command and added the overhead on top.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from .. import limits
from ..errors import StateDefect
from .compatibility import EFFECTS_VERSION
from .extension_rules import convert_refusal, write_extension_changes
from .extensions import CallRules, CallStamp, Extension, Refusal, is_extension_name, run_apply
from .rows import RuleViolation, StateRows

if TYPE_CHECKING:
    from ..base.typed.plain_values import Converter

LARGEST_ENTRY_BYTES: Final = limits.ENTRY_BYTES + limits.ENTRY_OVERHEAD_BYTES


def build_old_converter(annotation: Any, rules: CallRules) -> Converter:
    """Build the converter with which a typed extension replays a call of 0.6.0 or 0.7.0."""
    from ..base.typed.plain_values import build_converter  # Only typed extensions need this.

    return build_converter(annotation, is_init_only=rules is CallRules.OLDEST, is_legacy=True)


def call_extension(rows: StateRows, body: list[Any]) -> None:
    """Run a logged call and write its changes. The body is [name, version, payload]."""
    name, version, payload = body
    if type(name) is not str or not is_extension_name(name):
        raise RuleViolation("invalid", "a call must name an extension")
    if type(version) is not int or version < 1 or type(payload) is not bytes:
        raise RuleViolation("invalid", f"a call of extension {name} must be a version and bytes")
    rows.old_calls += 1
    result = _run_extension_or_halt(
        _require_registered_extension(rows, name, version), rows, payload, version
    )
    if isinstance(result, Refusal):
        raise convert_refusal(result)
    write_extension_changes(rows, name, version, result)


def _require_registered_extension(rows: StateRows, name: str, version: int) -> Extension:
    extension = rows.extensions.get(name)
    if extension is None or extension.version < version:
        problem = "is not registered" if extension is None else f"has version {extension.version}"
        raise StateDefect(
            f"a command needs extension {name} version {version}, which {problem} on this node",
            hint=f"open the node with it: ControlPlane.open(..., extensions=[{name}])",
        )
    return extension


def _run_extension_or_halt(
    extension: Extension, rows: StateRows, payload: bytes, version: int
) -> dict[str, bytes | None] | Refusal:
    stamp = CallStamp(rows.revision + 1, rows.time_ms, version)
    table = rows.tables[extension.section]
    rules = CallRules.OLDEST if rows.command_version < EFFECTS_VERSION else CallRules.OLD
    try:
        return run_apply(extension._get_apply(rules), table.current_rows(), payload, stamp)[0]
    except Exception as error:
        raise StateDefect(
            f"extension {extension.name} failed at revision {stamp.revision}: {error!r}",
            hint="no node can continue: restart all nodes with an apply() that handles this call",
        ) from error
