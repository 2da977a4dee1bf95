"""Tests for the losses that a restore plan reports."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.backup.runs.save import unwrap_keyring
from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning.plan_json import serialize_plan
from heroctl_core.state.commands import PutJobStatus, PutKeyring, PutSecret, ResealSecret
from tests.harness.backups.restores import build_plan
from tests.harness.backups.stopped_nodes import (
    KEY,
    OTHER_KEY,
    StoppedNode,
    job,
    life_after_the_snapshot,
)


def lost(node: StoppedNode, archive: Path) -> dict[str, dict[str, list[str]]]:
    """Return the names that the plan shows, by kind and outcome."""
    shown = serialize_plan(build_plan(archive, node.local()))
    return {each["kind"]: each["names"] for each in shown["lost"]}


def test_resealed_secret_and_job_status_are_no_change(node: StoppedNode, archive: Path) -> None:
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


def test_undecryptable_secrets_are_compared_by_ciphertext(node: StoppedNode, archive: Path) -> None:
    keyring = unwrap_keyring(node.view(), [KEY])
    assert keyring is not None
    node.write(PutKeyring(keyring.wrap(OTHER_KEY)))
    assert lost(node, archive) == {}
    node.write(ResealSecret("db-password", [keyring.seal("db-password", b"hunter2")]))
    assert lost(node, archive) == {"secrets": {"changed": ["db-password"]}}


def test_objects_are_named_only_when_there_are_few(node: StoppedNode, archive: Path) -> None:
    life_after_the_snapshot(node)
    assert lost(node, archive) == {
        "jobs": {"dropped": ["new"], "changed": ["web"], "returned": ["db"]},
    }
    plan = build_plan(archive, node.local(), RestoreOptions(revive_tokens=True))
    assert plan.losses[-1].names == {"returned": ("token old",)}
    node.write(*(job(f"more-{number}", 1) for number in range(9)))
    assert lost(node, archive)["jobs"] == {"changed": ["web"], "returned": ["db"]}


@pytest.mark.parametrize("name", ["new", "web"])
def test_rewriting_a_lost_object_changes_the_loss_digest(
    node: StoppedNode, archive: Path, name: str
) -> None:
    life_after_the_snapshot(node)
    before = build_plan(archive, node.local()).losses
    node.write(PutJobStatus(name, pack_canonical({"running": 1})))
    assert build_plan(archive, node.local()).losses == before
    node.write(job(name, 7))
    after = build_plan(archive, node.local()).losses
    assert after != before
    assert [loss.dropped for loss in after] == [loss.dropped for loss in before]
