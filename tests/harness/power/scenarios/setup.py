"""Scenarios that set up a machine."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from heroctl_core import Client
from tests.harness.polling import wait

from ..machine import CLUSTER, HEROCTL, Machine
from ..recorder import record
from ..states import State, read_tree, write_tree
from .recording import (
    Recording,
    is_waiting_for_setup,
    read_color,
    record_command,
    record_repeatable_command,
    set_up_node,
    wait_for_voters,
    wait_until_ready,
)


def record_init(machine: Machine) -> Recording:
    """A node that starts must make a backup that the recovery kit can read."""

    def is_new(client: Client) -> bool:
        if is_waiting_for_setup(client, "init"):
            return False
        wait_until_ready(client)
        assert (machine.data_dir / "shared.json").exists(), "the node runs without backups"
        archive, *_ = wait(lambda: list(machine.store.glob("*.tar.gz")), every_s=0.02)
        machine.run("snapshot", "verify", archive, "--key-file", machine.kit)
        return True

    return record_repeatable_command(machine, machine.list_init_words(), is_new)


def record_join(machine: Machine) -> Recording:
    """A node that has its server.yaml must become a voter, also if the command is repeated."""
    member = machine.add_neighbor("member")
    set_up_node(member, "blue")
    before_join = read_tree(member.disk)
    words = machine.list_join_words(member)

    @contextmanager
    def serve_member() -> Iterator[None]:
        write_tree(before_join, member.disk)
        with member.serve() as client:
            wait_until_ready(client)
            yield

    def check_joins(*, may_need_repair: bool) -> None:
        with machine.serve(may_need_repair=may_need_repair) as client:
            wait_for_voters(client, 2)
            assert wait(lambda: read_color(client)) == "blue"

    def check(state: State) -> None:
        if not state.output and machine.config.exists():
            with serve_member():
                check_joins(may_need_repair=True)
            write_tree(state.tree, machine.disk)
        with serve_member():
            if not state.output:
                machine.run(*words)
            machine.check_service_owns_its_files()
            check_joins(may_need_repair=False)

    with serve_member():
        return Recording(record_command(machine, words), check)


def record_tls(machine: Machine) -> Recording:
    """Create a CA and a node's certificate, each in a new directory."""
    ca = machine.home / "pki" / "ca"
    node = machine.home / "node"
    commands = {
        ca / "ca.crt": ["tls", "init", "--cluster", CLUSTER, "--out", ca],
        node / "a.crt": ["tls", "issue", "--node", "a", "--ca", ca, "--out", node],
    }
    with record(machine.disk, machine.env) as recorder:
        for words in commands.values():
            recorder.run([*HEROCTL, *words])

    def check(state: State) -> None:
        for certificate, words in commands.items():
            if not certificate.exists():
                assert str(certificate) not in state.output, f"{certificate} is lost"
                machine.run(*words)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate, certificate.with_suffix(".key"))

    return Recording(recorder.model, check)
