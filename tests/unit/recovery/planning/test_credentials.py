"""A restore names the tokens that it revives, and does not reinstate a retired data key."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_cli.backups.restores import print_report
from heroctl_cli.console.previews import summarize_plan
from heroctl_core.backup.runs.save import unwrap_keyring
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning.plan_json import serialize_plan
from heroctl_core.state.acl_commands import Bootstrap, DeleteToken, PutPolicy
from heroctl_core.state.commands import AppendMetrics, PutKeyring
from tests.harness.backups.restores import build_plan, restore
from tests.harness.backups.stopped_nodes import KEY, T0, StoppedNode, job, opened_secret, token

REVIVE = RestoreOptions(revive_tokens=True)


def test_plan_and_result_name_each_revived_token(
    node: StoppedNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node.write(token("leaked"), token("short"), Bootstrap("first", b"a" * 32))
    archive = node.save(tmp_path / "snap.tar.gz")
    node.write(replace(token("leaked"), secret_hash=b"n" * 32), token("short", T0 + 1000))
    node.write(replace(token("second"), policies=["operator"]))
    node.write(DeleteToken("old"), DeleteToken("first"))
    revived = build_plan(archive, node.local(), REVIVE).revived
    assert [(each.reason, each.command) for each in revived] == [
        ("replaced", "heroctl acl token put leaked --replace"),
        ("deleted", "heroctl acl token delete old --yes"),
        ("deleted", "heroctl acl token put operator --replace"),  # the last administrator
        ("expired", "heroctl acl token delete short --yes"),
    ]
    report = restore(archive, node.local(), REVIVE).to_json()
    print_report(report, with_losses=False)
    console = summarize_plan(report, ()).revived_tokens
    for text in (capsys.readouterr().out, str(console), str(report["evidence"])):
        assert all(each.command in text for each in revived)


def test_deleted_token_is_deleted_again_unless_it_is_an_administrator(
    node: StoppedNode, tmp_path: Path
) -> None:
    tokens = {
        "lists": ("list", "*", None),
        "narrow": ("write", "team-*", None),
        "expires": ("*", "*", T0 * 2),
    }
    for name, (action, pattern, expires_ms) in tokens.items():
        rule = {"resource": "*", "name": pattern, "actions": [action], "effect": "allow"}
        node.write(PutPolicy(name, [rule], None), replace(token(name, expires_ms), policies=[name]))
    archive = node.save(tmp_path / "snap.tar.gz")
    node.write(*map(DeleteToken, tokens))
    commands = {each.command for each in build_plan(archive, node.local(), REVIVE).revived}
    assert commands == {f"heroctl acl token delete {name} --yes" for name in tokens}


def test_json_keeps_the_released_name_of_the_key(node: StoppedNode, archive: Path) -> None:
    assert "the backup key" in serialize_plan(build_plan(archive, node.local()))["not_in_archive"]


def test_revocations_are_unknown_without_the_current_state(
    node: StoppedNode, archive: Path, tmp_path: Path
) -> None:
    assert build_plan(archive, node.local()).revived == ()
    empty = build_plan(archive, LocalSettings(tmp_path / "new", [KEY]))
    forced = build_plan(archive, node.local(), RestoreOptions(force_bootstrap=True))
    restore(archive, node.local())
    repeated = build_plan(archive, node.local())
    for plan in (empty, forced, repeated):
        assert [each.reason for each in plan.revived] == ["unknown"] * 2


def test_tokens_that_another_cluster_never_had_do_not_count_as_deleted(
    archive: Path, tmp_path: Path
) -> None:
    other = StoppedNode(tmp_path / "other").begin()
    other.write(*(job("web", replicas) for replicas in range(20)))  # Its revision is higher.
    revived = build_plan(archive, other.local()).revived
    assert [(each.reason, each.command) for each in revived] == [
        ("unknown", "heroctl acl token put ci --replace"),
        ("unknown", "heroctl acl token put old --replace"),
    ]


def test_retired_data_key_does_not_become_active_again(node: StoppedNode, archive: Path) -> None:
    old = unwrap_keyring(node.view(), [KEY])
    assert old is not None
    node.write(PutKeyring(old.with_new_key().wrap(KEY), None))
    restore(archive, node.local())
    restored = unwrap_keyring(node.view(), [KEY])
    assert restored is not None and restored.active != old.active
    assert opened_secret(node.view(), KEY) == b"hunter2"


def test_only_the_metrics_of_users_count_as_lost(node: StoppedNode, archive: Path) -> None:
    node.write(AppendMetrics([[name, {}, [[T0, 1.0]]] for name in ("heroctl_jobs", "orders")]))
    [loss] = build_plan(archive, node.local()).losses
    assert (loss.kind, loss.dropped) == ("metrics", 1)
