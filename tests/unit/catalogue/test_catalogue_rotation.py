"""The change of the data key that seals secrets: step by step, with a clock that the test moves."""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path

import pytest

from heroctl_core.base.codec import unpack
from heroctl_core.catalogue.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.catalogue.rotation import Rotation
from heroctl_core.errors import CommandRejected, Damaged, ReadOnly, WrongKey
from heroctl_core.state.commands import Command, PutSecret
from heroctl_core.state.outcome import Outcome
from heroctl_core.state.secrets import list_ciphertexts, read_data_key_id
from tests.harness.clock import ManualClock
from tests.harness.memory_node import MemoryNode


class Node(MemoryNode):
    """A node whose rotation is looked at when the test says so."""

    def __init__(self, folder: Path) -> None:
        self.clock = ManualClock()
        super().__init__(folder, clock=self.clock)

    def data_keys(self) -> set[bytes]:
        """The ids of the keys that seal something, former versions included."""
        rows = self.replicator.machine.view().items("secrets")
        return {
            read_data_key_id(sealed) for _, row in rows for sealed in list_ciphertexts(unpack(row))
        }

    def finish(self) -> None:
        """Looks until the old key is gone."""
        self.clock.advance(60)
        for _ in range(3):
            self.rotation.advance()
        assert self.rotation.progress().is_done


@pytest.fixture
def node(tmp_path: Path) -> Node:
    made = Node(tmp_path)
    for number in range(120):
        made.secrets.put(f"s-{number}", f"value {number}")
    made.secrets.put("s-0", "newer")
    return made


def test_every_value_is_sealed_anew_and_the_old_key_goes(node: Node) -> None:
    """Former versions too. Revisions stay, and every value can be read all the time."""
    revision = node.secrets.get("s-0").revision
    (old,) = node.data_keys()
    begun = node.rotation.begin()
    assert begun.to_json() == {"secrets": 120, "left": 120, "done": False}
    assert node.secrets.get("s-1").value == b"value 1"
    node.rotation.advance()
    assert old not in node.data_keys()
    assert node.rotation.progress().to_json() == {"secrets": 120, "left": 0, "done": False}
    node.rotation.advance()
    assert not node.rotation.progress().is_done, "a write sealed by the old key may be under way"
    node.finish()
    assert (node.secrets.get("s-0").value, node.secrets.get("s-0").revision) == (b"newer", revision)
    assert node.secrets.get("s-0", version=1).value == b"value 0"


def test_what_was_sealed_before_and_written_late_is_not_lost(node: Node) -> None:
    """It is sealed anew like the rest; when the old key is about to go it is refused."""
    early, late = (node.secrets.put_command(name, "x") for name in ("early", "late"))
    node.rotation.begin()
    node.rotation.advance()
    node.rotation._writer.write(early, OPERATOR)
    node.finish()
    assert node.secrets.get("early").value == b"x"
    with pytest.raises(CommandRejected, match="sealed by a data key that is replaced"):
        node.rotation._writer.write(late, OPERATOR)


def test_another_leader_goes_on(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Everything it needs is in the rows; to begin again is to go on, too."""
    node.rotation.begin()
    submit, sent = node.rotation._writer.submit, iter(range(200))

    def until_the_quorum_is_lost(command: Command, actor: Actor) -> Future[Outcome]:
        if next(sent) == 70:
            node.replicator.go_read_only()
        return submit(command, actor)

    monkeypatch.setattr(node.rotation._writer, "submit", until_the_quorum_is_lost)
    with pytest.raises(ReadOnly):
        node.rotation.advance()
    node.replicator.go_normal()
    assert node.rotation.begin().left == 50
    rest = (node.rotation._writer, node.rotation._reader, node._keyring)
    node.rotation = Rotation(node.replicator, *rest)
    node.finish()
    assert len(node.data_keys()) == 1


def test_a_keyring_opens_the_secrets_of_its_own_revision(node: Node) -> None:
    """A snapshot takes both from one view: when it is written the old key may be gone."""
    view = node.replicator.machine.view()
    node.rotation.begin()
    node.finish()
    row = unpack(view.get("secrets", "s-1") or b"")
    now, then = node._keyring.get_stored(), node._keyring.get_from_view(view)
    assert now is not None and then is not None
    assert then.open("s-1", row["sealed"]) == b"value 1"
    with pytest.raises(WrongKey, match="not in the keyring"):
        now.open("s-1", row["sealed"])


def test_a_secret_that_does_not_open_stops_it_before_it_begins(node: Node) -> None:
    """Its value would be lost for good with the old key."""
    moved = unpack(node.replicator.machine.get("secrets", "s-1") or b"")["sealed"]
    node.rotation._writer.write(PutSecret("s-2", moved, {}), OPERATOR)
    with pytest.raises(Damaged, match="secret s-2: tag mismatch"):
        node.rotation.begin()
    assert node.rotation.progress().is_done
    node.secrets.put("s-2", "mended")
    node.secrets.delete("s-2")
    node.rotation.begin()


def test_a_cluster_without_secrets_has_nothing_to_change(tmp_path: Path) -> None:
    """Asked for its progress it says so; told to begin it makes the first keyring."""
    node = Node(tmp_path)
    assert node.rotation.progress().to_json() == {"secrets": 0, "left": 0, "done": True}
    assert not node.rotation.begin().is_done


def test_only_operators_change_the_key(node: Node) -> None:
    """Whoever may write every secret may not."""
    writes = Actor("ci", (Policy("p", (Rule("secret", "*", ("*",)),)),))
    for call in (node.rotation.begin, node.rotation.progress):
        with pytest.raises(CommandRejected, match="may not write operator"):
            call(actor=writes)
