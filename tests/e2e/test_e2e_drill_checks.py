"""Restore tests: a good backup passes, and each way of being bad is found by one check alone, on
the scratch node and in a staging cluster alike."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from heroctl_core.config.model import NamedCluster
from heroctl_core.crypto.keys import KEY_BYTES, BackupKey
from heroctl_core.errors import WrongKey
from heroctl_core.node.scratch_node import ScratchNode
from heroctl_core.recovery import online_target
from heroctl_core.recovery.online_target import StagingCluster
from heroctl_core.recovery.target import RestoreTestTarget
from heroctl_core.snapshot.archive import rewrap
from tests.harness.forked import ForkedCluster
from tests.harness.prepared_backups import (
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
    """Each place where backups are tested, as a process of its own."""
    folder = tmp_path_factory.mktemp(request.param)
    secret = folder / "secret"
    if request.param == "scratch":
        secret.write_bytes(KEY_LINE)
        secret.chmod(0o600)
        yield ScratchNode([secret], folder)
        return
    secret.write_text("let-me-test\n")
    secret.chmod(0o600)
    drill = {"drill": {"may_be_wiped": True, "token_file": str(secret)}}
    with ForkedCluster(folder / "s", size=1, name="staging", blocks=drill) as staging:
        staging.start(bootstrap=True)
        staging.wait_ready()
        cluster = NamedCluster(staging.nodes["node-1"].api, secret)
        yield StagingCluster("staging", cluster, [KEY])


def test_a_good_backup_passes(target: RestoreTestTarget, tmp_path: Path) -> None:
    """However old it is. All checks pass, and the recovery time is known in its parts."""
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


def test_no_code_of_the_present_folder_is_run(
    target: RestoreTestTarget, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service that was started in /tmp gave its backup key to whoever had put a json.py there."""
    (tmp_path / "json.py").write_text("raise SystemExit(3)")
    monkeypatch.chdir(tmp_path)
    assert failed(target, write_prepared_backup(tmp_path, build_small_state())) == {}


def test_several_at_once(
    target: RestoreTestTarget, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clusters with one schedule share a staging cluster: each has its turn."""
    monkeypatch.setattr(online_target, "_BUSY_WAIT_S", (0.1, 0.1))
    folders = [tmp_path / name for name in "abc"]
    for folder in folders:
        folder.mkdir()
    backups = [write_prepared_backup(folder, build_small_state()) for folder in folders]
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(partial(failed, target), backups)) == [{}, {}, {}]


def test_a_cluster_that_never_had_an_administrator_passes(
    target: RestoreTestTarget, tmp_path: Path
) -> None:
    """It is managed over the sockets of its nodes, and its tokens are for machines."""
    path = write_prepared_backup(tmp_path, build_small_state(bootstrap=False))
    assert failed(target, path) == {}


@pytest.mark.parametrize("name", DEFECTS_BY_CHECK)
def test_a_bad_backup_fails_one_check(target: RestoreTestTarget, tmp_path: Path, name: str) -> None:
    """Whole archives, sealed with the right key: only a restore shows what is wrong with them."""
    bad = DEFECTS_BY_CHECK[name]
    found = failed(
        target, write_prepared_backup(tmp_path, build_small_state(bad.sampled_ms), bad.change)
    )
    assert list(found) == [name]
    assert bad.message in found[name]


def test_a_damaged_archive(target: RestoreTestTarget, tmp_path: Path) -> None:
    """Nothing of it is restored."""
    path = write_prepared_backup(tmp_path, build_small_state())
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    assert list(failed(target, path)) == ["archive"]


def test_an_archive_of_another_key(target: RestoreTestTarget, tmp_path: Path) -> None:
    """It may be a good one: whoever has the key has to say."""
    path = write_prepared_backup(tmp_path, build_small_state())
    rewrap(path, [KEY], [BackupKey(b"o" * KEY_BYTES)])
    with pytest.raises(WrongKey, match=KEY.key_id):
        target.test_archive(path)


def failed(target: RestoreTestTarget, path: Path) -> dict[str, str]:
    """The checks that did not pass, with what they told."""
    return {
        check.name: check.told for check in target.test_archive(path).checks if not check.passed
    }
