"""An embedded cluster names the voter that another machine has replaced in `peers`."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from heroctl_cli.local.cluster import is_settled
from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.services.backup_records.declarations import MEMBERS
from tests.harness.polling import wait


def test_advice_removes_the_dead_voter_and_not_its_replacement(tmp_path: Path) -> None:
    generate_key_file(tmp_path / "key")
    addresses = {n: f"127.0.0.1:{port}" for n, port in zip("abcd", find_free_ports(4), strict=True)}

    def start(stack: ExitStack, names: str) -> list[ControlPlane]:
        options = {
            "key_file": tmp_path / "key",
            "peers": [addresses[n] for n in names],
            "wait_s": 0,
        }
        return [
            stack.enter_context(
                ControlPlane.open(data_dir=tmp_path / n, listen=addresses[n], name=n, **options)
            )
            for n in names
        ]

    with ExitStack() as stack:
        nodes = start(stack, "abc")
        wait(lambda: all(node.status().mode == "NORMAL" for node in nodes))
    with ExitStack() as stack:
        a, b, d = start(stack, "abd")

        def is_removal_advised() -> bool:
            return any(text.endswith("heroctl cluster remove c") for text in a.status().warnings)

        wait(is_removal_advised)
        # A new leader may record the replacement before it knows that the old member is dead.
        wait(lambda: (known := MEMBERS.read(a.backups)) and not known["joined_ms"])

        def remove_dead_voter() -> bool:
            if len(a.status().raft.members) == 3:
                return True
            a.members.remove("c")
            return False

        wait(remove_dead_voter)
        wait(lambda: not is_removal_advised())
        # The replacement may still be a learner, which cannot form a quorum with `a`.
        wait(lambda: is_settled([node.status().to_json() for node in (a, b, d)], voter_count=3))
        b.close()
        wait(lambda: a.settings.put("survives", True))
