"""Tests for `snapshot save`, `inspect`, `verify` and `rewrap`, and for the key commands."""

from __future__ import annotations

import io
import json
import re
import stat
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import gettempdir
from typing import Any

import pytest

from heroctl_cli.backups import saves
from heroctl_cli.backups.restores import format_resource_counts
from heroctl_core import Download, limits
from heroctl_core.crypto.recipients import Recipient
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import Damaged
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.state.commands import PutSecret
from heroctl_core.state.extensions import SHARED_CONFIG
from tests.harness.in_memory.memory_node import KEY, ServedNode

THREE_LINES = re.compile(
    r"snapshot saved: \d+\.\d (B|kB|MB|GB)\n"
    r"included: (\d+) jobs, (\d+) secrets, (\d+) acl rules, (\d+) nodes\n"
    r"duration: \d+\.\ds\n"
)


@pytest.fixture
def filled(served: ServedNode) -> ServedNode:
    """Give the node two jobs, a secret, three rules and one node entry."""
    for name in ("web", "api"):
        served.node.jobs.put(name, {"image": name})
    served.node.secrets.put("db", b"hunter2")
    rule = {"resource": "job", "name": "*", "actions": ["read"]}
    served.node.acl.put_policy("a", [rule])
    served.node.acl.put_policy("b", [rule, rule])
    served.node.nodes.put("n1", address="10.0.0.1")
    return served


def test_save_counts_settings_if_there_are_any(
    cli: Callable[..., Any], served: ServedNode, tmp_path: Path
) -> None:
    """Otherwise an archive of only settings would appear to be empty."""
    served.node.settings.put("limit", 30)
    done = cli("snapshot", "save", tmp_path / "snap.tar.gz")
    assert "included: 0 jobs, 0 secrets, 0 acl rules, 0 nodes, 1 setting\n" in done.out


def test_summary_counts_the_rows_of_extensions() -> None:
    counts = {"jobs": 0, "secrets": 0, "acl_rules": 0, "nodes": 0}
    counts |= {"ext-users": 2, "ext-flags": 1, "ext-empty": 0, SHARED_CONFIG: 1}
    assert format_resource_counts(counts).endswith("0 nodes, 1 ext-flags row, 2 ext-users rows")


def test_save_prints_three_summary_lines_and_writes_a_private_file(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    path = tmp_path / "snap.tar.gz"
    done = cli("snapshot", "save", path)
    assert done.code == 0 and done.err == ""
    found = THREE_LINES.fullmatch(done.out)
    assert found and found.groups()[1:] == ("2", "1", "3", "1"), done.out
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with open_archive(path, [KEY]) as archive:
        archive.verify()
    assert [p.name for p in tmp_path.glob("snap*")] == ["snap.tar.gz"]


def test_save_warns_about_an_undecryptable_former_secret_version(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    foreign = Keyring.create().seal("schlüssel", b"x")
    filled.node.submit(PutSecret("schlüssel", foreign, {}, None)).result()
    filled.node.secrets.put("schlüssel", b"y")
    done = cli("snapshot", "save", tmp_path / "snap.tar.gz")
    assert done.code == 0 and THREE_LINES.fullmatch(done.out)
    assert done.err.startswith("warning: saved without") and "schlüssel version 1;" in done.err


def test_save_needs_no_key_and_prints_exact_numbers_in_json(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    path = tmp_path / "snap.tar.gz"
    result = json.loads(cli("snapshot", "save", path, "-o", "json").out)
    assert result["size_bytes"] == path.stat().st_size
    assert result["counts"] == {"jobs": 2, "secrets": 1, "acl_rules": 3, "nodes": 1}
    assert (result["file"], result["stale"]) == (str(path), False)
    assert set(result) == {
        "file", "size_bytes", "sha256", "revision", "stale", "counts", "duration_s", "warning",
    }  # fmt: skip


def test_existing_file_is_replaced_only_with_overwrite(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    path = tmp_path / "snap.tar.gz"
    path.write_text("mine")
    done = cli("snapshot", "save", path)
    assert done.code == 2 and "--overwrite" in done.err and path.read_text() == "mine"
    assert cli("snapshot", "save", path, "--overwrite").code == 0
    assert path.read_bytes()[:2] == b"\x1f\x8b"


def test_save_to_a_missing_directory_leaves_nothing(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    done = cli("snapshot", "save", tmp_path / "none" / "snap.tar.gz")
    assert done.code == 1 and "none/snap.tar.gz" in done.err
    assert not (tmp_path / "none").exists()


def test_save_to_stdout_writes_only_the_archive(
    filled: ServedNode,
    tmp_path: Path,
    capfdbinary: pytest.CaptureFixture[bytes],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    from heroctl_cli.main import run

    monkeypatch.setattr(limits, "MIB", 1000)  # This is the read size.
    assert run(["snapshot", "save", "-"]) == 0
    captured = capfdbinary.readouterr()
    path = tmp_path / "piped"
    path.write_bytes(captured.out)
    with open_archive(path, [KEY]) as archive:
        archive.verify()
    assert captured.err.startswith(b"snapshot saved: ")


def test_save_to_stdout_names_the_full_disk(
    filled: ServedNode, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    from heroctl_cli.main import run

    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.FileIO("/dev/full", "w")))
    assert run(["snapshot", "save", "-"]) == 1
    assert "error: <stdout>: no space left on device\nhint: free" in capfd.readouterr().err
    monkeypatch.setattr(saves, "TemporaryFile", lambda: io.FileIO("/dev/full", "r+"))
    assert run(["snapshot", "save", "-"]) == 1
    assert f"error: {gettempdir()}: no space left on device\nhint: free" in capfd.readouterr().err


def test_save_without_quorum_succeeds_with_a_warning(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    """It may be the last copy of the data."""
    filled.node.replicator.go_read_only()
    done = cli("snapshot", "save", tmp_path / "s")
    assert done.code == 0 and "no quorum" in done.err and THREE_LINES.fullmatch(done.out)
    assert json.loads(cli("snapshot", "inspect", tmp_path / "s", "-o", "json").out)["stale"] is True


def test_upload_needs_quorum_and_encryption(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    """Without a quorum the file is still saved, but copies cannot be recorded."""
    done = cli("snapshot", "save", tmp_path / "a", "--upload")
    assert done.code == 0 and "local@memory  ok" in done.out, done.err
    refused = cli("snapshot", "save", tmp_path / "b", "--upload", "--unencrypted")
    assert refused.code == 2 and not (tmp_path / "b").exists()
    filled.node.replicator.go_read_only()
    done = cli("snapshot", "save", tmp_path / "b", "--upload")
    assert (
        done.code == 10
        and "not stored at any destination: there is no quorum" in done.err
        and (tmp_path / "b").exists()
    )


def test_download_with_a_different_digest_is_rejected(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    path = tmp_path / "s"
    result = json.loads(cli("snapshot", "save", path, "-o", "json").out)
    with path.open("rb") as file:
        saves.verify_download(Download(result["size_bytes"], result["sha256"], {}), file.fileno())
        with pytest.raises(Damaged, match="the node sent 0000"):
            saves.verify_download(Download(result["size_bytes"], "00" * 32, {}), file.fileno())


def test_inspect_needs_no_key(cli: Callable[..., Any], filled: ServedNode, tmp_path: Path) -> None:
    path = tmp_path / "s"
    cli("snapshot", "save", path)
    before = (path.read_bytes(), path.stat().st_mtime_ns)
    result = json.loads(cli("snapshot", "inspect", path, "-o", "json").out)
    assert (result["cluster"], result["encrypted"], result["key_ids"]) == (
        "memory",
        True,
        [KEY.key_id],
    )
    assert result["sections"]["jobs"] == 2
    none = cli("snapshot", "inspect", tmp_path / "none")
    assert none.code == 2 and f"{tmp_path / 'none'}: no such file or directory" in none.err
    shown = cli("snapshot", "inspect", path).out
    assert KEY.key_id in shown and re.search(r"^jobs +2$", shown, re.M)
    assert (path.read_bytes(), path.stat().st_mtime_ns) == before


def test_inspect_names_the_matching_key_file(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, key_file: Path
) -> None:
    """An unusable key file is only a warning, because inspect needs no key."""
    path = tmp_path / "s"
    other = tmp_path / "other.key"
    cli("snapshot", "save", path)
    cli("key", "generate", other)
    flags = ("--key-file", other, "--key-file", key_file)
    result = json.loads(cli("snapshot", "inspect", path, "-o", "json", *flags).out)
    assert result["key_files"] == {KEY.key_id: str(key_file)}
    assert f"{KEY.key_id} ({key_file})" in cli("snapshot", "inspect", path, *flags).out
    done = cli("snapshot", "inspect", path, "--key-file", tmp_path / "none.key")
    assert f"{KEY.key_id} (no local key file)" in done.out
    assert done.code == 0 and "none.key: no such file" in done.err


def test_rewrap_switches_the_archive_to_the_new_key(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, key_file: Path
) -> None:
    path = tmp_path / "s"
    new = tmp_path / "new.key"
    cli("snapshot", "save", path)
    cli("key", "generate", new)
    lost = cli("snapshot", "rewrap", path, "--key-file", new)
    assert lost.code == 8 and f"needs key {KEY.key_id}" in lost.err
    done = cli("snapshot", "rewrap", path, "--key-file", new, "--key-file", key_file)
    assert done.code == 0 and "rewrapped for key" in done.out
    assert cli("snapshot", "verify", path, "--key-file", new).code == 0
    assert cli("snapshot", "verify", path, "--key-file", key_file).code == 8
    again = cli("snapshot", "rewrap", path, "--key-file", new, "-o", "json")
    assert json.loads(again.out)["changed"] is False


def test_verify_needs_the_right_key(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, key_file: Path
) -> None:
    path = tmp_path / "s"
    cli("snapshot", "save", path)
    assert cli("snapshot", "verify", path, "--key-file", key_file).code == 0
    assert cli("snapshot", "verify", path).code == 8
    other = tmp_path / "other.key"
    assert cli("key", "generate", other).code == 0
    wrong = cli("snapshot", "verify", path, "--key-file", other)
    assert wrong.code == 8 and KEY.key_id in wrong.err
    both = cli("snapshot", "verify", path, "--key-file", other, "--key-file", key_file)
    assert both.code == 0 and "records" in both.out


def test_inspect_and_verify_read_from_stdin(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, key_file: Path
) -> None:
    path = tmp_path / "s"
    cli("snapshot", "save", path)
    content = path.read_bytes()
    inspect = ("snapshot", "inspect", "-")
    verify = ("snapshot", "verify", "-", "--key-file", key_file)
    result = json.loads(cli(*inspect, "-o", "json", stdin=content).out)
    assert result == json.loads(cli("snapshot", "inspect", path, "-o", "json").out)
    done = cli(*verify, stdin=content)
    assert done.code == 0 and done.out.startswith("stdin: ok, "), done.err
    damaged = bytearray(content)
    damaged[600] ^= 1
    for stream in (b"", bytes(damaged), content[:-600], content + b"x"):
        assert cli(*inspect, stdin=stream).code == cli(*verify, stdin=stream).code == 7


@pytest.mark.parametrize("position", [20, 600, -700, -2000])
def test_damaged_archive_exits_7(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, key_file: Path, position: int
) -> None:
    path = tmp_path / "s"
    cli("snapshot", "save", path)
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)
    done = cli("snapshot", "verify", path, "--key-file", key_file)
    assert done.code == 7 and str(path) in done.err
    path.write_bytes(content[: len(content) // 2])
    assert cli("snapshot", "inspect", path).code == 7
    path.write_text("no archive at all")
    assert cli("snapshot", "inspect", path).code == 7


def test_unencrypted_flag_is_needed_to_save_and_to_verify(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path
) -> None:
    path = tmp_path / "s"
    assert cli("snapshot", "save", path, "--unencrypted").code == 0
    assert cli("snapshot", "verify", path).code == 8
    assert cli("snapshot", "verify", path, "--unencrypted").code == 0


def test_corrupt_transfer_keeps_the_existing_file(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from heroctl_core.server.http import transfers

    path = tmp_path / "s"
    cli("snapshot", "save", path)
    before = path.read_bytes()
    monkeypatch.setattr(transfers, "format_repr_digest", lambda _: "sha-256=:AAAA:")
    done = cli("snapshot", "save", path, "--overwrite")
    assert done.code == 7 and "digest" in done.err
    assert path.read_bytes() == before and not path.with_name("s.partial").exists()


def test_generated_key_is_private_and_never_overwritten_or_printed(
    cli: Callable[..., Any], tmp_path: Path
) -> None:
    path = tmp_path / "k"
    made = cli("key", "generate", path)
    assert made.code == 0 and "keep a copy" in made.err
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    shown = cli("key", "id", path).out.strip()
    assert re.fullmatch(r"[0-9a-f]{16}", shown) and shown in made.out
    assert path.read_text().strip() not in made.out + made.err
    before = path.read_bytes()
    assert cli("key", "generate", path).code == 2 and path.read_bytes() == before
    path.chmod(0o644)
    refused = cli("key", "id", path)
    assert refused.code == 8 and "chmod 600" in refused.err
    assert cli("key", "id", tmp_path / "none").code == 8


def test_recipient_has_the_key_id_and_no_key_material(
    cli: Callable[..., Any], tmp_path: Path
) -> None:
    path = tmp_path / "k"
    cli("key", "generate", path)
    result = json.loads(cli("key", "recipient", path, "-o", "json").out)
    assert cli("key", "recipient", path).out.strip() == result["recipient"]
    assert Recipient.parse(result["recipient"]).key_id == result["key_id"]
    assert path.read_text().strip() not in str(result)


@pytest.mark.parametrize("name", ["CURRENT", "lock", "generations/1-r/log/1", "link"])
def test_save_refuses_paths_in_a_data_directory_except_backups(
    cli: Callable[..., Any], filled: ServedNode, tmp_path: Path, name: str
) -> None:
    folder = tmp_path / "other-node"
    (folder / "generations/1-r/log").mkdir(parents=True)
    (folder / "backups").mkdir()
    (folder / "node.json").write_text("{}")
    target = folder / name
    if name == "link":
        target = tmp_path / "link" / "CURRENT"
        target.parent.symlink_to(folder)
    target.write_text("as it was")
    done = cli("snapshot", "save", target, "--overwrite")
    assert done.code == 2 and "inside the node's data directory" in done.err
    assert target.read_text() == "as it was"
    assert cli("snapshot", "save", folder / "backups" / "now.tar.gz").code == 0
