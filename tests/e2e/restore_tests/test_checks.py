"""Restore test checks, on a scratch node and in a staging cluster.

A good backup passes, and each defect fails exactly one check.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from heroctl_core.config.model import NamedCluster
from heroctl_core.crypto.keys import KEY_BYTES, BackupKey
from heroctl_core.errors import WrongKey
from heroctl_core.node.backups import scratch_node
from heroctl_core.node.backups.scratch_node import ScratchNode
from heroctl_core.recovery.applying import online_target
from heroctl_core.recovery.applying.online_target import StagingCluster
from heroctl_core.recovery.applying.target import RestoreTestTarget
from heroctl_core.snapshot.archive import rewrap
from tests.harness.forked import ForkedCluster
from tests.harness.samples.prepared_backups import (
    DEFECTS_BY_CHECK,
    KEY,
    KEY_LINE,
    build_small_state,
    write_prepared_backup,
)


@pytest.fixture(scope="module", params=["scratch", "staging"])
def target(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RestoreTestTarget]:
    """Yield each kind of restore test target, in its own process."""
    directory = tmp_path_factory.mktemp(request.param)
    secret = directory / "secret"
    if request.param == "scratch":
        secret.write_bytes(KEY_LINE)
        secret.chmod(0o600)
        yield ScratchNode([secret], directory)
        return
    secret.write_text("let-me-test\n")
    secret.chmod(0o600)
    drill = {"drill": {"may_be_wiped": True, "token_file": str(secret)}}
    with ForkedCluster(directory / "s", size=1, name="staging", blocks=drill) as staging:
        staging.start(bootstrap=True)
        staging.wait_ready()
        cluster = NamedCluster(staging.nodes["node-1"].api, secret)
        yield StagingCluster("staging", cluster, [KEY])


def test_good_backup_passes_all_checks(target: RestoreTestTarget, tmp_path: Path) -> None:
    found = target.test_archive(write_prepared_backup(tmp_path, build_small_state()))
    assert [(check.name, check.passed, check.told) for check in found.checks] == [
        ("jobs", True, "1 row"),
        ("secrets", True, "1 row"),
        ("acl", True, "3 rows"),
        ("ingress", True, "1 row"),
        ("nodes", True, "0 rows"),
        ("metrics", True, "1 row"),
    ]
    assert {"restore", "write"} <= found.seconds.keys()


def test_code_in_working_directory_is_not_imported(
    target: RestoreTestTarget, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service started in /tmp once exposed its backup key to a planted json.py."""
    (tmp_path / "json.py").write_text("raise SystemExit(3)")
    monkeypatch.chdir(tmp_path)
    assert find_failed_checks(target, write_prepared_backup(tmp_path, build_small_state())) == {}


def test_concurrent_tests_take_turns(
    target: RestoreTestTarget, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(online_target, "_BUSY_WAIT_S", (0.1, 0.1))
    children: list[int] = []

    def check_earlier_children_have_exited(pid: int) -> None:
        assert not [child for child in children if Path(f"/proc/{child}").exists()]
        children.append(pid)

    monkeypatch.setattr(scratch_node, "raise_oom_score", check_earlier_children_have_exited)
    folders = [tmp_path / name for name in "abc"]
    for directory in folders:
        directory.mkdir()
    backups = [write_prepared_backup(directory, build_small_state()) for directory in folders]
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(partial(find_failed_checks, target), backups)) == [{}, {}, {}]


def test_cluster_without_administrator_token_passes(
    target: RestoreTestTarget, tmp_path: Path
) -> None:
    """Such a cluster is managed over its Unix sockets, and has only machine tokens."""
    path = write_prepared_backup(tmp_path, build_small_state(bootstrap=False))
    assert find_failed_checks(target, path) == {}


@pytest.mark.parametrize("name", DEFECTS_BY_CHECK)
def test_defective_backup_fails_one_check(
    target: RestoreTestTarget, tmp_path: Path, name: str
) -> None:
    """The archives are intact and correctly sealed, so only a restore reveals the defect."""
    bad = DEFECTS_BY_CHECK[name]
    found = find_failed_checks(
        target, write_prepared_backup(tmp_path, build_small_state(), bad.change)
    )
    assert list(found) == [name]
    assert bad.message in found[name]


def test_damaged_archive_fails_archive_check(target: RestoreTestTarget, tmp_path: Path) -> None:
    path = write_prepared_backup(tmp_path, build_small_state())
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    assert list(find_failed_checks(target, path)) == ["archive"]


def test_archive_with_another_key_raises_wrong_key(
    target: RestoreTestTarget, tmp_path: Path
) -> None:
    """It gets no verdict, because the archive may be good."""
    path = write_prepared_backup(tmp_path, build_small_state())
    rewrap(path, [KEY], [BackupKey(b"o" * KEY_BYTES)])
    with pytest.raises(WrongKey, match=KEY.key_id):
        target.test_archive(path)


def find_failed_checks(target: RestoreTestTarget, path: Path) -> dict[str, str]:
    """Return the message of each failed check."""
    return {
        check.name: check.told for check in target.test_archive(path).checks if not check.passed
    }
