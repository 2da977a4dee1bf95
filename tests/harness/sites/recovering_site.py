"""Real nodes with `recover=True` in this process, with short waits."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.node.restores import automatic_recovery, confirmation, sign_writer
from heroctl_core.recovery.automatic import rules
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife, open_sign, seal_sign
from tests.harness.polling import wait

SIGN = "claims/heroctl-heroctl.alive"


class RecoveringSite:
    """A key, a directory as the bucket, and the nodes that a test has opened."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.bucket = directory / "bucket"
        self.key = directory / "cluster.key"
        self.addresses = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
        self._stack = stack
        self.bucket.mkdir()
        generate_key_file(self.key)

    def open(self, name: str, **arguments: Any) -> ControlPlane:
        defaults: dict[str, Any] = {"key_file": self.key, "backup": self.bucket, "recover": True}
        node = ControlPlane.open(data_dir=self.directory / name, **defaults | arguments)
        return self._stack.enter_context(node)

    def open_member(self, name: str, number: int, **arguments: Any) -> ControlPlane:
        address = self.addresses[number]
        return self.open(name, listen=address, peers=self.addresses, wait_s=0, **arguments)

    def store_greeting(self, node: ControlPlane) -> None:
        """Write a setting, and wait until the bucket has it."""
        wait(lambda: node.settings.put("greeting", "hello"))
        generation = node.status().raft.lineage[-1].number
        wait(lambda: list(self.bucket.glob(f"*g{generation}*.tar.gz")))
        wait(lambda: not node.continuous_backup.flush().behind)

    def lose_standalone_node(self) -> None:
        """Leave the backups and the sign of a node that has crashed."""
        with self.open("lost") as node:
            node.acl.policies.put("all", [{"resource": "job", "name": "*", "actions": ["read"]}])
            node.acl.tokens.put("deploy", ["all"])
            self.store_greeting(node)
            wait((self.bucket / SIGN).exists)
        self.replace_final_sign()

    def replace_final_sign(self, **changes: Any) -> None:
        """Make the last stop look like a crash."""
        sign = replace(self.read_sign(), final=None, **changes)
        (self.bucket / SIGN).write_bytes(seal_sign(sign, "heroctl", load_key_file(self.key)))

    def read_sign(self) -> SignOfLife:
        return open_sign((self.bucket / SIGN).read_bytes(), "heroctl", [load_key_file(self.key)])


@contextmanager
def open_site(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RecoveringSite]:
    monkeypatch.setattr(rules, "SILENCE_S", 0.2)
    monkeypatch.setattr(automatic_recovery, "_READ_INTERVAL_S", 0.05)
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.05)
    monkeypatch.setattr(sign_writer, "_POLL_S", 0.05)
    with ExitStack() as stack:
        yield RecoveringSite(directory, stack)


def wait_for_warning(node: ControlPlane, text: str) -> str:
    return wait(lambda: next((each for each in node.status().warnings if text in each), None))
