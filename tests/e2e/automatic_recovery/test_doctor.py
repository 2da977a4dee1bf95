"""With `recover`, `heroctl backup doctor` says whether an empty node would recover now."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import permutations

import pytest

from heroctl_core import Client, ControlPlane
from heroctl_core.backup.inventory.segments import covers
from heroctl_core.backup.naming.names import parse_segment_name
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import StorageDenied
from heroctl_core.node.doctor import auto_recovery
from heroctl_core.node.doctor.service import examine_backup_setup
from heroctl_core.recovery.source.claims import AUTOMATIC_CLAIM, build_claim_name
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.recovering_site import SIGN, RecoveringSite, open_site, wait_for_warning

RECOVERS = "ok: an empty node would recover revision"


@pytest.fixture(autouse=True)
def _retry_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auto_recovery, "_RETRY_DELAYS_S", (0.0,))


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_site(tmp_path, monkeypatch) as site:
        yield site


@pytest.fixture
def node(site: RecoveringSite) -> ControlPlane:
    opened = site.open("node")
    site.store_greeting(opened)
    wait((site.bucket / SIGN).exists)
    return opened


def examine(node: ControlPlane) -> list[str]:
    with Client([f"unix:{node.config.socket_path()}"]) as client:
        findings = TypedApi(client.within(60)).examine_backups()["items"]
    return [
        "{level}: {text}; {action}".format_map(f) for f in findings if f["subject"] == "recovery"
    ]


def deny_uploads(
    monkeypatch: pytest.MonkeyPatch, is_denied: Callable[[DirectoryStorage, str], bool]
) -> None:
    put_bytes = DirectoryStorage.put_bytes

    def put_unless_denied(storage: DirectoryStorage, name: str, data: bytes) -> None:
        if is_denied(storage, name):
            raise StorageDenied(f"{storage.name}: the object is locked")
        put_bytes(storage, name, data)

    monkeypatch.setattr(DirectoryStorage, "put_bytes", put_unless_denied)


def is_stored(storage: DirectoryStorage, name: str) -> bool:
    return any(listed.name == name for listed in storage.list())


def has_interim_segment(site: RecoveringSite) -> bool:
    segments = [parse_segment_name(path.name) for path in site.bucket.rglob("*.piece")]
    return any(covers(outer, inner) for outer, inner in permutations(filter(None, segments), 2))


def test_every_member_of_a_healthy_cluster_would_recover(site: RecoveringSite) -> None:
    nodes = [site.open_member(f"node-{number}", number) for number in range(3)]
    site.store_greeting(nodes[0])
    wait((site.bucket / SIGN).exists)
    for member in nodes:
        wait(partial(member.settings.put, "unflushed", 1))
        [finding] = examine(member)
        assert finding.startswith(RECOVERS)
    assert not [*site.bucket.rglob("*probe*"), *site.bucket.rglob("*.claim")]
    assert "would recover" in examine_backup_setup(nodes[0].config)[-1].text


def test_own_copy_does_not_hide_a_damaged_snapshot(
    site: RecoveringSite, node: ControlPlane
) -> None:
    node.close()  # It would repair the damage.
    for snapshot in site.bucket.glob("*.tar.gz"):
        snapshot.write_bytes(snapshot.read_bytes()[:-100] + bytes(100))
    finding = examine_backup_setup(node.config)[-1]
    assert finding.level == "fail" and "would not recover" in finding.text


def test_loss_of_the_newest_segment_is_named(
    site: RecoveringSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.backup.repair.service.SelfRepair.run_due", lambda _: None)
    node = site.open("node")
    site.store_greeting(node)
    wait(lambda: not has_interim_segment(site))
    max(site.bucket.rglob("*.piece")).unlink()
    [finding] = examine(node)
    assert finding.startswith("fail") and "but the backups end at" in finding
    node.backups.run()
    assert examine(node)[0].startswith(RECOVERS)


def test_replaced_node_is_not_called_recoverable(site: RecoveringSite, node: ControlPlane) -> None:
    node.close()
    site.open("successor").close()
    node = site.open("node")
    wait_for_warning(node, "CONTESTED")
    [finding] = examine(node)
    assert finding.startswith("fail") and "another node has recovered this cluster" in finding


def test_open_claim_is_named_without_the_advice_to_restore(
    site: RecoveringSite, node: ControlPlane
) -> None:
    timeline = format_timeline_id(node.status().raft.cluster_id, 2, "a" * 16)
    claim = site.bucket / "claims" / build_claim_name("heroctl", timeline)
    claim.touch()
    [finding] = examine(node)
    assert finding.startswith("fail") and f"has claimed timeline {timeline}" in finding
    assert "--force-bootstrap" not in finding and f"delete claims/heroctl-*-{timeline}" in finding
    claim.write_bytes(AUTOMATIC_CLAIM)  # This one lapses.
    assert examine(node)[0].startswith(RECOVERS)
    claim.unlink()
    assert examine(node)[0].startswith(RECOVERS)


def test_sign_that_is_much_older_than_the_backups_is_named(
    site: RecoveringSite, node: ControlPlane
) -> None:
    node._wiring.sign_writer.stop()
    node._wiring.sign_writer.wait(DEADLINE_S)
    site.replace_final_sign(time_ms=1)
    [finding] = examine(node)
    assert finding.startswith("fail") and "after its last sign of life" in finding


def test_lock_is_found_before_the_second_sign(
    node: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    deny_uploads(monkeypatch, is_stored)
    findings = examine(node)
    assert "overwrites are denied" in findings[-1]
    assert all(finding.startswith("fail") for finding in findings)


def test_lock_is_a_warning_beside_an_unlocked_destination(
    site: RecoveringSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    (second := site.directory / "second").mkdir()
    node = site.open("node", backup={"storage": [str(site.bucket), str(second)]})
    wait(lambda: examine(node)[0].startswith(RECOVERS))
    deny_uploads(monkeypatch, lambda each, name: each.name == "local-1" and is_stored(each, name))
    assert {finding.partition(":")[0] for finding in examine(node)} == {"ok", "warn"}


def test_failed_upload_of_the_sign_is_reported(
    site: RecoveringSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    deny_uploads(monkeypatch, lambda _, name: name.endswith(".alive"))
    node = site.open("node", wait_s=0)
    wait_for_warning(node, "the sign of life cannot be stored")
    assert examine(node)[-1].startswith("fail: the sign of life cannot be stored")


def test_holding_node_names_its_own_obstacle(site: RecoveringSite) -> None:
    site.lose_standalone_node()
    node = site.open_member("new", 0)
    wait_for_warning(node, "other machines")
    [finding] = examine(node)
    assert finding.startswith("fail: this node is waiting: the backups are of other machines")


def test_peer_that_is_not_a_member_is_named(node: ControlPlane, site: RecoveringSite) -> None:
    raft = replace(node.config.raft, peers={"gone": site.addresses[0]})
    context = auto_recovery.observe_recovery(node._wiring.parts, None)
    findings = examine_backup_setup(
        replace(node.config, raft=raft), observe_recovery=lambda: context
    )
    assert findings[-1].level == "warn" and site.addresses[0] in findings[-1].text


def test_lifecycle_rule_expires_old_signs(
    node: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DirectoryStorage, "has_versions", lambda _: True)
    rule = '{"Prefix": "claims/"}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}'
    assert any(rule in finding.action for finding in examine_backup_setup(node.config))
