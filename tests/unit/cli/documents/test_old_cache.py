"""`apply` reads its files on every run, and deletes the cache files that release 0.6.0 left."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.documents.old_cache import delete_old_cache

pytestmark = pytest.mark.usefixtures("served")

JOB = "kind: job\nname: {}\nspec: {{image: 'web:1', ratio: 1.0, text: é😀, tls: true}}\n"
WEB = JOB.format("web")
DB = JOB.format("db")
NAME = "0123456789abcdef" * 2
CONTENT = f'3523407757\n{NAME * 2} [{{"kind":"job","name":"web"}}]\n'


@pytest.fixture
def cache(tmp_path: Path) -> Path:
    """Create a cache file as release 0.6.0 did, and return its directory."""
    directory = tmp_path / ".cache/heroctl/apply"
    directory.mkdir(parents=True)
    (directory / NAME).write_text(CONTENT)
    return directory


@pytest.mark.parametrize(
    "text",
    [WEB, WEB.replace("\n", "\r\n"), '[{"kind": "job", "name": "web", "spec": {"a": [-0.0, 1]}}]'],
)
def test_second_run_changes_nothing(cli: Any, write: Any, tmp_path: Path, text: str) -> None:
    file = write("web.yaml", text)
    assert cli("apply", "-f", file).out == "created: 1 job\n"
    assert cli("apply", "-f", file).out == "unchanged: 1 job\n"
    assert not (tmp_path / ".cache").exists()


def test_edit_that_keeps_size_and_time_is_applied(cli: Any, write: Any) -> None:
    write("shop/db.yaml", DB)
    file = write("shop/web.yaml", WEB)
    cli("apply", "-f", file.parent)
    before = file.stat()
    write("shop/web.yaml", WEB.replace("web:1", "web:2"))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert cli("apply", "-f", file.parent).out == "changed: 1 job\nunchanged: 1 job\n"
    assert cli("apply", "-f", file.parent).out == "unchanged: 2 jobs\n"


def test_unchanged_file_repairs_drift(cli: Any, write: Any) -> None:
    file = write("shop.yaml", f"{WEB}---\n{DB}")
    cli("apply", "-f", file)
    cli("apply", "-f", "-", stdin=WEB.replace("1.0", "1"))
    assert cli("job", "delete", "db", "--yes").code == 0
    assert cli("apply", "-f", file).out == "created: 1 job\nchanged: 1 job\n"


def test_removed_file_is_pruned(cli: Any, write: Any) -> None:
    write("shop/web.yaml", WEB)
    file = write("shop/db.yaml", DB)
    cli("apply", "--prune", "shop", "-f", file.parent)
    file.unlink()
    done = cli("apply", "--prune", "shop", "--yes", "-f", file.parent)
    assert done.out == "deleted: 1 job\nunchanged: 1 job\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{WEB}---\n{DB}unknown: 1\n", "shop.yaml:5: job db: unknown field"),
        ("kind: job\nname: web\nspec:\n  tag: 1e-3\n", "reads this number as text"),
    ],
)
def test_errors_and_warnings_are_repeated(cli: Any, write: Any, text: str, message: str) -> None:
    arguments = "apply", "--dry-run", "-f", write("shop.yaml", text)
    first = cli(*arguments)
    assert message in first.err and cli(*arguments) == first


def test_pipes_are_read(cli: Any) -> None:
    reader, writer = os.pipe()
    os.write(writer, DB.encode())
    os.close(writer)
    done = cli("apply", "-f", "-", "-f", f"/dev/fd/{reader}", stdin=WEB)
    os.close(reader)
    assert done.out == "created: 2 jobs\n"


def test_apply_deletes_the_old_cache(cli: Any, write: Any, cache: Path) -> None:
    (cache / f"{NAME}.partial").touch()
    done = cli("apply", "-f", write("web.yaml", WEB))
    assert (done.code, done.out, done.err) == (0, "created: 1 job\n", "create  job web\n")
    assert list(cache.parents[1].iterdir()) == []


@pytest.mark.parametrize(
    ("name", "create"),
    [
        ("notes.txt", lambda path: path.write_text(CONTENT)),
        ("f" * 32, lambda path: path.write_text("These are my notes.")),
        ("f" * 32, lambda path: path.symlink_to(path.parents[2] / "target")),
        ("f" * 32, os.mkfifo),
        ("f" * 32, os.mkdir),
        ("../other", os.mkdir),
    ],
)
def test_other_files_are_kept(cache: Path, name: str, create: Callable[[Path], object]) -> None:
    (cache.parents[1] / "target").write_text(CONTENT)
    create(other := Path(os.path.normpath(cache / name)))
    delete_old_cache()
    assert other.exists() and not (cache / NAME).exists()


def test_another_users_cache_is_kept(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    delete_old_cache()
    assert (cache / NAME).exists()


def test_read_only_cache_changes_no_output(cli: Any, write: Any, cache: Path) -> None:
    cache.chmod(0o500)
    done = cli("apply", "-f", write("web.yaml", WEB))
    assert (done.code, done.out, done.err) == (0, "created: 1 job\n", "create  job web\n")


def test_file_in_place_of_the_cache_directory_changes_no_output(cli: Any, write: Any) -> None:
    write(".cache", "This is not a directory.")
    done = cli("apply", "-f", write("web.yaml", WEB))
    assert (done.code, done.out, done.err) == (0, "created: 1 job\n", "create  job web\n")
