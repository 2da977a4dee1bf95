"""Rotation of the data key that encrypts secrets, driven by a manual clock."""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path

import pytest

from heroctl_core.base.codec import unpack
from heroctl_core.errors import CommandRejected, Damaged, ReadOnly, WrongKey
from heroctl_core.services.access_control.authorization import OPERATOR, Actor, Policy, Rule
from heroctl_core.services.rotation import Rotation
from heroctl_core.state.commands import Command, PutSecret
from heroctl_core.state.outcome import Outcome
from heroctl_core.state.secrets import list_ciphertexts, read_data_key_id
from tests.harness.clock import ManualClock
from tests.harness.in_memory.memory_node import MemoryNode


class RotatingNode(MemoryNode):
    """A node whose key rotation advances only when the test calls it."""

    def __init__(self, directory: Path) -> None:
        self.clock = ManualClock()
        super().__init__(directory, clock=self.clock)

    def data_keys(self) -> set[bytes]:
        """Return the ids of the keys that encrypt any version of any secret."""
        rows = self.replicator.machine.view().items("secrets")
        return {
            read_data_key_id(sealed) for _, row in rows for sealed in list_ciphertexts(unpack(row))
        }

    def finish(self) -> None:
        """Advance the rotation until the old key is removed."""
        self.clock.advance(60)
        for _ in range(3):
            self.rotation._advance()
        assert self.rotation.progress().is_done


@pytest.fixture
def node(tmp_path: Path) -> RotatingNode:
    created = RotatingNode(tmp_path)
    for number in range(120):
        created.secrets.put(f"s-{number}", f"value {number}")
    created.secrets.put("s-0", "newer")
    return created


def test_rotation_reencrypts_every_version_and_removes_the_old_key(node: RotatingNode) -> None:
    """Revisions do not change, and values stay readable throughout."""
    revision = node.secrets.get("s-0").revision
    (old,) = node.data_keys()
    begun = node.rotation.begin()
    assert begun.to_json() == {"secrets": 120, "left": 120, "done": False}
    assert node.secrets.get("s-1").value == b"value 1"
    node.rotation._advance()
    assert old not in node.data_keys()
    assert node.rotation.progress().to_json() == {"secrets": 120, "left": 0, "done": False}
    node.rotation._advance()
    assert not node.rotation.progress().is_done, "a write sealed by the old key may be under way"
    node.finish()
    assert (node.secrets.get("s-0").value, node.secrets.get("s-0").revision) == (b"newer", revision)
    assert node.secrets.get("s-0", version=1).value == b"value 0"


def test_late_write_with_the_old_key_is_reencrypted_or_rejected(node: RotatingNode) -> None:
    early, late = (node.secrets.put_command(name, "x") for name in ("early", "late"))
    node.rotation.begin()
    node.rotation._advance()
    node.rotation._writer.write(early, OPERATOR)
    node.finish()
    assert node.secrets.get("early").value == b"x"
    with pytest.raises(CommandRejected, match="sealed by a data key that has been replaced"):
        node.rotation._writer.write(late, OPERATOR)


def test_new_leader_resumes_the_rotation(
    node: RotatingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All progress is in the replicated state, and calling `begin` again also resumes."""
    node.rotation.begin()
    submit = node.rotation._writer.submit
    sent = iter(range(200))

    def submit_until_quorum_loss(command: Command, actor: Actor) -> Future[Outcome]:
        if next(sent) == 70:
            node.replicator.go_read_only()
        return submit(command, actor)

    monkeypatch.setattr(node.rotation._writer, "submit", submit_until_quorum_loss)
    with pytest.raises(ReadOnly):
        node.rotation._advance()
    node.replicator.go_normal()
    assert node.rotation.begin().left == 50
    rest = (node.rotation._writer, node.rotation._reader, node._keyring)
    node.rotation = Rotation(node.replicator, *rest)
    node.finish()
    assert len(node.data_keys()) == 1


def test_keyring_from_a_view_decrypts_that_views_secrets(node: RotatingNode) -> None:
    """The old key may be removed while a snapshot of the view is being written."""
    view = node.replicator.machine.view()
    node.rotation.begin()
    node.finish()
    row = unpack(view.get("secrets", "s-1") or b"")
    now = node._keyring.get_stored_keyring()
    then = node._keyring.get_from_view(view)
    assert now is not None and then is not None
    assert then.open("s-1", row["sealed"]) == b"value 1"
    with pytest.raises(WrongKey, match="not in the keyring"):
        now.open("s-1", row["sealed"])


def test_repeated_begin_names_the_secret_that_blocks_the_rotation(node: RotatingNode) -> None:
    moved = unpack(node.replicator.machine.get("secrets", "s-1") or b"")["sealed"]
    node.rotation._writer.write(PutSecret("s-2", moved, {}), OPERATOR)
    node.rotation._replace_data_key()  # A key change does not check the secrets first.
    with pytest.raises(Damaged, match="secret s-2"):
        node.rotation.begin()
    node.secrets.delete("s-2")
    node.finish()
    assert node.rotation.progress().is_done


def test_undecryptable_secret_prevents_the_rotation(node: RotatingNode) -> None:
    """Its value would be lost permanently with the old key."""
    moved = unpack(node.replicator.machine.get("secrets", "s-1") or b"")["sealed"]
    node.rotation._writer.write(PutSecret("s-2", moved, {}), OPERATOR)
    with pytest.raises(Damaged, match="secret s-2: tag mismatch"):
        node.rotation.begin()
    assert node.rotation.progress().is_done
    node.secrets.put("s-2", "mended")
    node.secrets.delete("s-2")
    node.rotation.begin()


def test_rotation_without_secrets_is_done_but_can_be_started(tmp_path: Path) -> None:
    node = RotatingNode(tmp_path)
    assert node.rotation.progress().to_json() == {"secrets": 0, "left": 0, "done": True}
    assert not node.rotation.begin().is_done


def test_rotation_requires_operator_write_permission(node: RotatingNode) -> None:
    writes = Actor("ci", (Policy("p", (Rule("secret", "*", ("*",)),)),))
    for call in (node.rotation.begin, node.rotation.progress):
        with pytest.raises(CommandRejected, match="may not write operator"):
            call(actor=writes)
