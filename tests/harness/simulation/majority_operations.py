"""One operation of every kind, each of which must work at the first attempt with a majority."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.names import TASK_LOCK_PREFIX
from heroctl_core.tasks.scheduling import TaskHolder, build_plan

from .catalogue import EXTENSION, ON_LEADER

_PLAN: Final = build_plan("0 3 * * *", "UTC", None, "leave")


def _write_setting(catalogue: Catalogue, name: str) -> bool:
    catalogue.settings.put(name, 1)
    return bool(catalogue.settings.get(name).value == 1)


def _write_secret(catalogue: Catalogue, name: str) -> bool:
    catalogue.secrets.put(name, b"hidden")
    return catalogue.secrets.get(name, consistency="stale").value == b"hidden"


def _write_policy_and_token(catalogue: Catalogue, name: str) -> bool:
    catalogue.acl.policies.put(name, [{"resource": "setting", "name": "*", "actions": ["read"]}])
    return bool(catalogue.acl.tokens.put(name, [name]).text)


def _hold_lock(catalogue: Catalogue, name: str) -> bool:
    catalogue.locks.hold(name, holder=name)
    return catalogue.locks.release(name, holder=name)


def _register_task(catalogue: Catalogue, name: str) -> bool:
    """Acquire and renew a task's lock, and record the task, as its runner does."""
    lock = TASK_LOCK_PREFIX + name
    lease = bytes(catalogue.writer.new_request_id())
    fence = catalogue.leases.take(lock, lease, name, 15.0, "", catalogue.writer.new_request_id())
    is_renewed = lease in catalogue.leases.renew({lease: lock}).result().alive
    catalogue.tasks._claim(name, _PLAN, TaskHolder(name, fence))
    catalogue.leases.release(lock, lease).result()
    return is_renewed and catalogue.tasks.get(name, consistency="stale").name == name


def _call_extension(catalogue: Catalogue, name: str) -> bool:
    table = catalogue.extensions[EXTENSION]
    return table.call(name.encode()).revision > 0


def _call_extension_on_leader(catalogue: Catalogue, name: str) -> bool:
    table = catalogue.extensions[EXTENSION]
    revision = table.call(ON_LEADER).revision
    return table.get("revision", consistency="stale") == b"%d" % revision


def _write_backup_record(catalogue: Catalogue, name: str) -> bool:
    catalogue.backups._change(f"simulation/{name}", lambda _: {"by": name})
    return catalogue.backups._record(f"simulation/{name}") == {"by": name}


def _confirm_upgrade(catalogue: Catalogue, name: str) -> bool:
    return catalogue.members.confirm_upgrade() > 0


# Each takes a name that has not been used yet, and returns whether the result was right.
OPERATIONS: Final[dict[str, Callable[[Catalogue, str], bool]]] = {
    "setting": _write_setting,
    "secret": _write_secret,
    "policy": _write_policy_and_token,
    "lock": _hold_lock,
    "task": _register_task,
    "extension call": _call_extension,
    "extension call on the leader": _call_extension_on_leader,
    "backup record": _write_backup_record,
    "confirmation of the upgrade": _confirm_upgrade,
}
