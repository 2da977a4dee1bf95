"""The result of a scenario, and the steps that scenarios share.

Most scenarios distinguish the old and the new state by the setting `color`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from tests.harness.polling import wait

from ..machine import CONFIRMED, HEROCTL, Machine
from ..model import DiskModel
from ..recorder import record
from ..states import State, write_tree


@dataclass(frozen=True, slots=True)
class Recording:
    """What some commands did, and how to check the states.

    Attributes:
        model: The changes that the commands made.
        check: Fails unless a state follows the rules. The state is on the disk during the call.
        is_essential: Selects the states that every sample must have.
    """

    model: DiskModel
    check: Callable[[State], None]
    is_essential: Callable[[State], bool] = lambda _: False


def record_command(machine: Machine, words: Sequence[object]) -> DiskModel:
    with record(machine.disk, machine.env) as recorder:
        recorder.run([*HEROCTL, *words])
    return recorder.model


def record_repeatable_command(
    machine: Machine, words: Sequence[object], is_new: Callable[[Client], bool]
) -> Recording:
    """Record a command that changes a stopped node, and that finishes when it is repeated.

    `is_new` returns whether the started node has the new state, and fails unless it has that or the
    old one.
    """

    def check(state: State) -> None:
        if not state.output:
            if _boot_without_operator(machine, is_new):
                write_tree(state.tree, machine.disk)  # The operator may also be the first to act.
            machine.run(*words)
        machine.check_service_owns_its_files()
        with machine.serve() as client:
            assert is_new(client), "the command has succeeded, but the node has the old state"

    return Recording(record_command(machine, words), check)


def _boot_without_operator(machine: Machine, is_new: Callable[[Client], bool]) -> bool:
    """Start the server as systemd does after a boot, and return whether it has the new state."""
    if not machine.config.exists():
        return False
    with machine.serve(may_need_repair=True) as client:
        return is_new(client)


def set_up_node(machine: Machine, color: str) -> None:
    """Create a cluster that has a first backup, and stop its node."""
    machine.run(*machine.list_init_words())
    with machine.serve() as client:
        wait_until_ready(client)
        wait(lambda: list(machine.store.glob("*.tar.gz")))
        put_color(client, color)


def put_color(client: Client, color: str) -> None:
    setting = client.settings.put_command("color", color)
    client.transaction([setting, client.secrets.put_command("color", color)])


def read_color(client: Client) -> str:
    """Return the color, which the secret must confirm."""
    color = client.settings.get("color").value
    assert client.secrets.get("color").value == color.encode()
    return str(color)


def wait_until_ready(client: Client) -> None:
    wait(lambda: TypedApi(client).get_status()["is_ready"], every_s=0.02)


def wait_for_voters(client: Client, count: int) -> None:
    def count_voters() -> int:
        return sum(member["voter"] for member in TypedApi(client).get_status()["members"])

    wait(lambda: count_voters() == count, every_s=0.02)
    wait_until_ready(client)


def recover_color(machine: Machine) -> str:
    """Return the color that another machine recovers from the backups and the key file alone."""
    other = machine.add_neighbor("recovered")
    options = ("--key-file", machine.key_file, "--address", other.address, *CONFIRMED)
    other.run("recover", machine.store, *options)
    with other.serve() as client:
        return wait(lambda: read_color(client))


def is_waiting_for_setup(client: Client, command: str) -> bool:
    """Check whether the node has no cluster. Its status must then name the `command` to repeat."""
    status = TypedApi(client).get_status()
    if status["cluster_id"]:
        return False
    assert any(f"heroctl {command}" in warning for warning in status["warnings"]), status
    return True
