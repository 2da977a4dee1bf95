"""The stored data of every release opens whole. `save_release.py` wrote the vectors."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane
from heroctl_core.base.codec import unpack
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.load import load
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.node.auto_recovery import runner
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.node.restores import confirmation
from heroctl_core.orchestration import read_job_status
from heroctl_core.orchestration.agent.orders import OrderStore
from heroctl_core.orchestration.drivers.processes import ProcessDriver
from heroctl_core.orchestration.ingress import writer
from heroctl_core.raft.log.entries import REGULAR, decode_commands, get_kind
from heroctl_core.raft.log.scan import scan_log
from heroctl_core.raft.log.unloading import iter_loaded_entries, load_entries
from heroctl_core.recovery.automatic import rules
from heroctl_core.recovery.automatic.sign_of_life import open_sign
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.services.audit import verify_chain
from heroctl_core.state.command_kinds import KINDS
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import View
from tests.harness.default_tier import pin_wall_clock
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.raft.snapshots import write_raft_snapshot
from tests.vectors import release_content as content
from tests.vectors.release_files import list_releases, read_stored_view, unpack_vector

Expected = dict[str, Any]
KEYS = [BackupKey(content.KEY)]
DUMPS = "data/generations/*/dumps/*.dump"
RELEASES_THAT_LOG_CALLS = {f"0.{minor}.0" for minor in range(1, 8)}
SIGN = "claims/heroctl-heroctl.alive"


@pytest.fixture(autouse=True)
def pinned_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give real nodes the clock of the default tier too, so that no row or backup has expired."""
    pin_wall_clock(monkeypatch, time.monotonic_ns())


def write_config(directory: Path, name: str, peers: dict[str, str], **backup: object) -> Path:
    config = {
        "cluster": {"name": content.CLUSTER},
        "node": {"name": name, "data_dir": str(directory / name)},
        "raft": {"listen": peers[name], "peers": peers},
        "backup": {"encryption_key_file": str(content.write_key_file(directory)), **backup},
    }
    (path := directory / f"{name}.yaml").write_text(json.dumps(config))
    return path


def open_member(directory: Path, name: str, peers: dict[str, str]) -> ControlPlane:
    config = write_config(directory, name, peers)
    return ControlPlane.open(config, extensions=content.build_extensions(), wait_s=0)


def open_repository(directory: Path) -> BackupRepository:
    storage = {"type": "local", "name": "near", "path": str(directory / "bucket")}
    config = write_config(directory, "new", {"new": "127.0.0.1:1"}, enabled=True, storage=storage)
    return BackupRepository.open(load(config))


def restore(directory: Path, request: RecoveryRequest, name: str) -> View:
    """Restore from the vector's destination into a new data directory, and return its state."""
    local = LocalSettings(directory / name, KEYS, cluster_name=content.CLUSTER)
    with (
        open_repository(directory).recover(request) as state,
        open_restore(state.path, local, RestoreOptions(), probe=lambda _: []) as prepared,
    ):
        assert not state.possible_loss
        prepared.execute()
    return read_stored_view(local.data_dir)


def check_rows(view: View, expected: Expected, *ignored_kinds: str) -> None:
    """Assert that the rows have the bytes that the release reported."""

    def select(tables: dict[str, dict[str, str]]) -> dict[tuple[str, str], str]:
        return {
            (kind, key): digest
            for kind, rows in tables.items()
            for key, digest in rows.items()
            # A running leader adds samples to the cluster's own series.
            if kind not in ignored_kinds and not (kind == "metrics" and key.startswith("heroctl_"))
        }

    assert select(content.digest_rows(view)) == select(expected["rows"])
    assert not find_violations(view)


def check_restored_rows(view: View, expected: Expected) -> None:
    """Assert that a restore has returned every row that backups hold.

    It wraps the keyring again and replaces the backup records. No backup has locks, and only
    snapshots have metrics.
    """
    check_rows(view, expected, "keyring", "backups", "locks", "metrics")


def select_like(value: Any, model: Any) -> Any:
    """Return `value` without the fields that were added after `model` was written."""
    if isinstance(value, dict) and isinstance(model, dict):
        return {key: select_like(value[key], model[key]) for key in model.keys() & value.keys()}
    if isinstance(value, list) and isinstance(model, list) and len(value) == len(model):
        return list(map(select_like, value, model))
    return value


def check_objects(plane: ControlPlane, expected: Expected) -> None:
    """Assert that the library returns what the release returned."""
    for node in expected["objects"]["nodes"]:
        node.pop("seen_ms", None)  # Only the leader's memory has it.
    assert select_like(content.read_objects(plane), expected["objects"]) == expected["objects"]
    for token in expected.get("tokens", ()):
        assert plane.acl.authenticate(token).name


def check_node(plane: ControlPlane, expected: Expected) -> None:
    """Assert that a node has the whole state of its data directory."""
    check_objects(plane, expected)
    check_rows(plane.view(), expected, "backups")  # A node adds records when it starts.
    assert expected["rows"].get("backups", {}).keys() <= dict(plane.view().items("backups")).keys()
    for found, name in ((plane.audit.list(limit=1000), "audit"), (plane.backups.runs(), "runs")):
        records = [select_like(each, expected[name][0]) for each in content.to_json(found)]
        assert [each for each in expected[name] if each not in records] == []
    assert verify_chain(plane.audit.chain())


def iter_logged_kinds(data_dir: Path) -> Iterator[int]:
    """Yield the kind of each command that follows the Raft snapshot."""
    (log_directory,) = data_dir.glob("generations/*/log")
    replay = scan_log(log_directory).replay
    entries = iter_loaded_entries(replay.list_entries(), partial(load_entries, log_directory))
    for data, index, _ in entries:
        if index > replay.dump.index and get_kind(data) == REGULAR:
            yield from (unpack(command)[0] for command in decode_commands(data)[1])


def test_every_release_has_a_vector() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    versions = re.findall(r"^## (\d+\.\d+\.\d+)", changelog, re.MULTILINE)
    # The newest release gets its vector from its commit, so only afterwards.
    assert list_releases()[::-1] in (versions, versions[1:])


@pytest.mark.parametrize("release", list_releases())
def test_logs_have_every_kind_of_command(release: str, tmp_path: Path) -> None:
    schema = unpack_vector(release, "cluster", tmp_path)["schema"]
    unpack_vector(release, "standalone", tmp_path)
    nodes = (*content.MEMBERS, "data")
    logged = {kind for node in nodes for kind in iter_logged_kinds(tmp_path / node)}
    known = {kind for kind, command in KINDS.items() if command.since_schema <= schema}
    missing = {KINDS[kind].__name__ for kind in known - logged}
    assert missing == (set() if release in RELEASES_THAT_LOG_CALLS else {"CallExtension"})


@pytest.mark.process
@pytest.mark.parametrize("release", list_releases())
def test_standalone_node_opens_in_place(release: str, tmp_path: Path) -> None:
    expected = unpack_vector(release, "standalone", tmp_path)
    dumps = set(tmp_path.glob(DUMPS))
    paths = {"data_dir": tmp_path / "data", "key_file": content.write_key_file(tmp_path)}
    with ControlPlane.open(**paths, extensions=content.build_extensions()) as plane:
        check_node(plane, expected)
        if release in RELEASES_THAT_LOG_CALLS:  # The node removes such calls from its log itself.
            wait(lambda: set(tmp_path.glob(DUMPS)) - dumps)
        else:
            write_raft_snapshot(plane)
    with ControlPlane.open(**paths) as plane:  # No call is left that needs the extensions' code.
        check_node(plane, expected)


@pytest.mark.process
@pytest.mark.parametrize("release", list_releases())
def test_cluster_opens_in_place_while_a_member_is_still_down(release: str, tmp_path: Path) -> None:
    expected = unpack_vector(release, "cluster", tmp_path)
    ports = find_free_ports(3)
    peers = {name: f"127.0.0.1:{port}" for name, port in zip(content.MEMBERS, ports, strict=True)}
    with ExitStack() as stack:
        planes = [stack.enter_context(open_member(tmp_path, name, peers)) for name in ("n1", "n2")]
        for plane in planes:
            wait(lambda plane=plane: plane.status().is_ready)
            check_node(plane, expected)
        if expected["schema"] >= 9:
            assert planes[0].shared_config.get().backup.retention_days == 9
        # The stored schema of the third member must not keep a token alive.
        planes[0].acl.tokens.delete("dumped")
        third = stack.enter_context(open_member(tmp_path, "n3", peers))
        wait(lambda: third.settings.put("upgraded", True))
        assert {member.name for member in third.members.list()} == {*content.MEMBERS}
        wait(lambda: len({repr(content.digest_rows(p.view())) for p in (*planes, third)}) == 1)


@pytest.mark.process
@pytest.mark.parametrize("release", list_releases())
def test_restored_node_opens_in_place(release: str, tmp_path: Path) -> None:
    expected = unpack_vector(release, "restored", tmp_path)
    with open_member(tmp_path, "n5", {"n5": f"127.0.0.1:{find_free_ports(1)[0]}"}) as plane:
        wait(lambda: plane.status().is_ready)
        assert [generation.number for generation in plane.status().raft.lineage] == [1, 2]
        check_node(plane, expected)


@pytest.mark.parametrize("release", list_releases())
def test_destination_restores_the_latest_and_earlier_states(release: str, tmp_path: Path) -> None:
    expected = unpack_vector(release, "cluster", tmp_path)
    check_restored_rows(restore(tmp_path, RecoveryRequest(), "latest"), expected)
    for number, point in enumerate(expected["points"]):
        before = RecoveryRequest(before=point["revision"] + 1)
        check_restored_rows(restore(tmp_path, before, f"before-{number}"), point)
        at = RecoveryRequest(at_ms=point["time_ms"])
        check_restored_rows(restore(tmp_path, at, f"at-{number}"), point)


@pytest.mark.parametrize("release", list_releases())
def test_destination_follows_a_restored_cluster(release: str, tmp_path: Path) -> None:
    expected = unpack_vector(release, "restored", tmp_path)
    report = open_repository(tmp_path).verify()
    assert [destination.problems for destination in report.destinations] == [()]
    view = restore(tmp_path, RecoveryRequest(), "latest")
    check_restored_rows(view, expected)
    blocks = content.digest_rows(view)["metrics"].items()
    saved = {each for each in expected["rows"]["metrics"].items() if "queue_length" in each[0]}
    assert saved and saved <= blocks


@pytest.mark.process
@pytest.mark.parametrize("source", ["data", "bucket", "closed-bucket"])
@pytest.mark.parametrize("release", list_releases(since="0.9.0"))
def test_node_recovers_automatically(
    release: str, source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It starts with its disk, or without it after a crash or a clean stop."""
    expected = unpack_vector(release, "recovering", tmp_path)
    bucket = tmp_path / ("bucket" if source == "data" else source)
    final = open_sign((bucket / SIGN).read_bytes(), "heroctl", KEYS).final
    assert (final is not None) == (source == "closed-bucket" and release != "0.9.0")
    monkeypatch.setattr(rules, "SILENCE_S", 0.2 if final is None else 10 * DEADLINE_S)
    monkeypatch.setattr(runner, "_READ_INTERVAL_S", 0.05)
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.05)
    memory = bytearray()
    hooks = [content.build_hooks(memory)] if expected["hooks_data"] else []
    with ControlPlane.open(
        data_dir=tmp_path / ("data" if source == "data" else "empty"),
        key_file=content.write_key_file(tmp_path),
        backup=bucket,
        recover=True,
        extensions=[*content.build_extensions(), *hooks],
        wait_s=0,
    ) as plane:
        wait(lambda: plane.status().is_ready)
        check_objects(plane, expected)
        check_rows(plane.view(), expected, "keyring", "backups", "ext-memory")
        if hooks:
            wait(lambda: memory.decode() == expected["hooks_data"])


@pytest.mark.process
@pytest.mark.parametrize("release", list_releases(since="0.6.0"))
def test_node_with_a_scheduled_job_opens_in_place(release: str, tmp_path: Path) -> None:
    expected = unpack_vector(release, "jobs", tmp_path)
    with open_member(tmp_path, "n6", {"n6": f"127.0.0.1:{find_free_ports(1)[0]}"}) as plane:
        wait(lambda: plane.status().is_ready)
        check_node(plane, expected)
        assert read_job_status(plane, plane.jobs.get("shop")).state == "stable"


@pytest.mark.parametrize("release", list_releases(since="0.6.0"))
def test_agent_finds_its_order_instance_and_volume(release: str, tmp_path: Path) -> None:
    unpack_vector(release, "jobs", tmp_path)
    directory = tmp_path / "agent" / "processes"
    driver = ProcessDriver(directory)
    (instance,) = driver.list_instances()
    config = instance.config
    assert (directory / config.name).is_dir()  # With another digest, the job would be restarted.
    assert OrderStore("m1", tmp_path / "agent" / "orders").get("shop").digest == config.digest
    assert driver.read_secrets(config) == [b"correct horse"]
    assert driver.read_output(config, None)[0] == b"started\n"
    assert (directory / "volumes" / config.get_volume_name("data") / "file").read_text() == "kept\n"


@pytest.mark.parametrize("release", list_releases(since="0.6.0"))
def test_ingress_writer_finds_its_routing_table(release: str, tmp_path: Path) -> None:
    unpack_vector(release, "jobs", tmp_path)
    path = tmp_path / "proxy" / "routes.json"
    saved = json.loads(path.read_text())
    state = writer._read_state(path)
    loaded = state.loaded and state.loaded.to_json()
    found = state.table.to_json() | {"loaded": loaded, "wildcards": sorted(state.wildcards)}
    assert select_like(json.loads(json.dumps(found)), saved) == saved
    assert list(state.table.routes) == ["shop"]
