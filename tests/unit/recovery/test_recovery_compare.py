"""What a plan says of the present state: the same as `heroctl snapshot diff`, with a few names."""

from __future__ import annotations

from pathlib import Path

import pytest
from restores import planned
from stopped_nodes import KEY, OTHER_KEY, StoppedNode, job, life_after_the_snapshot

from heroctl_core.backup.save import unwrap_keyring
from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.recovery.plan_json import serialize_plan
from heroctl_core.state.commands import PutJobStatus, PutKeyring, PutSecret, ResealSecret


def lost(node: StoppedNode, archive: Path) -> dict[str, dict[str, list[str]]]:
    """By kind and by what becomes of them, the names that the plan shows."""
    shown = serialize_plan(planned(archive, node.local()))
    return {each["kind"]: each["names"] for each in shown["lost"]}


def test_a_secret_that_was_only_sealed_anew_did_not_change(
    node: StoppedNode, archive: Path
) -> None:
    """Nor did a job whose status was observed. Another value is a change."""
    view = node.view()
    keyring = unwrap_keyring(view, [KEY])
    assert keyring is not None
    node.write(ResealSecret("db-password", [keyring.seal("db-password", b"hunter2")]))
    node.write(PutJobStatus("web", pack_canonical({"running": 1})))
    row = node.view().get("secrets", "db-password")
    assert row is not None
    assert unpack(row)["sealed"] != unpack(view.get("secrets", "db-password") or b"")["sealed"]
    assert lost(node, archive) == {}
    node.write(PutSecret("db-password", keyring.seal("db-password", b"other"), {}, None))
    assert lost(node, archive) == {"secrets": {"changed": ["db-password"]}}


def test_a_state_whose_secrets_nobody_here_can_open(node: StoppedNode, archive: Path) -> None:
    """It is no reason to refuse the plan: other cipher text counts as another value then."""
    keyring = unwrap_keyring(node.view(), [KEY])
    assert keyring is not None
    node.write(PutKeyring(keyring.wrap(OTHER_KEY)))
    assert lost(node, archive) == {}
    node.write(ResealSecret("db-password", [keyring.seal("db-password", b"hunter2")]))
    assert lost(node, archive) == {"secrets": {"changed": ["db-password"]}}


def test_few_objects_are_named(node: StoppedNode, archive: Path) -> None:
    """Of many the number is enough."""
    life_after_the_snapshot(node)
    assert lost(node, archive) == {
        "jobs": {"dropped": ["new"], "changed": ["web"], "returned": ["db"]},
        "acl": {"returned": ["token old"]},
    }
    node.write(*(job(f"more-{number}", 1) for number in range(9)))
    assert lost(node, archive)["jobs"] == {"changed": ["web"], "returned": ["db"]}


@pytest.mark.parametrize("name", ["new", "web"])
def test_another_write_of_what_is_lost_is_another_loss(
    node: StoppedNode, archive: Path, name: str
) -> None:
    """Though the counts are the same; what was only observed makes no difference."""
    life_after_the_snapshot(node)
    before = planned(archive, node.local()).losses
    node.write(PutJobStatus(name, pack_canonical({"running": 1})))
    assert planned(archive, node.local()).losses == before
    node.write(job(name, 7))
    after = planned(archive, node.local()).losses
    assert after != before
    assert [loss.dropped for loss in after] == [loss.dropped for loss in before]
