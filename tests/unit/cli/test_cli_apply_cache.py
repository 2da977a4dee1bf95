"""Tests that the parse cache of `apply` saves work, changes no result and holds no secret."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.documents import parse_cache, reading
from heroctl_cli.documents.parse_cache import ParseCache

pytestmark = pytest.mark.usefixtures("served")

JOB = "kind: job\nname: {}\nspec: {{image: 'web:1', ratio: 1.0, text: é😀, tls: true}}\n"
WEB, DB = JOB.format("web"), JOB.format("db")


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Cache inputs of any size, and return the cache's directory."""
    monkeypatch.setattr(parse_cache, "MIN_BYTES", 1)
    return tmp_path / ".cache/heroctl/apply"


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that receives the name of each file that is parsed."""
    names: list[str] = []
    parse = reading._parse_documents
    monkeypatch.setattr(
        reading,
        "_parse_documents",
        lambda name, *rest: names.append(Path(name).name) or parse(name, *rest),
    )
    return names


@pytest.mark.parametrize(
    "text",
    [WEB, WEB.replace("\n", "\r\n"), '[{"kind": "job", "name": "web", "spec": {"a": [-0.0, 1]}}]'],
)
def test_unchanged_file_is_parsed_once(cli: Any, write: Any, parsed: list[str], text: str) -> None:
    file = write("web.yaml", text)
    assert cli("apply", "-f", file).out == "created: 1 job\n"
    assert cli("apply", "-f", file).out == "unchanged: 1 job\n"
    assert parsed == ["web.yaml"]


def test_only_the_edited_file_is_parsed_again(cli: Any, write: Any, parsed: list[str]) -> None:
    write("shop/db.yaml", DB)
    file = write("shop/web.yaml", WEB)
    cli("apply", "-f", file.parent)
    before = file.stat()
    write("shop/web.yaml", WEB.replace("web:1", "web:2"))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert cli("apply", "-f", file.parent).out == "changed: 1 job\nunchanged: 1 job\n"
    assert cli("apply", "-f", file.parent).out == "unchanged: 2 jobs\n"
    assert parsed == ["db.yaml", "web.yaml", "web.yaml"]


def test_cached_documents_repair_drift(cli: Any, write: Any, parsed: list[str]) -> None:
    file = write("shop.yaml", f"{WEB}---\n{DB}")
    cli("apply", "-f", file)
    cli("apply", "-f", "-", stdin=WEB.replace("1.0", "1"))
    assert cli("job", "delete", "db", "--yes").code == 0
    assert cli("apply", "-f", file).out == "created: 1 job\nchanged: 1 job\n"
    assert parsed.count("shop.yaml") == 1


def test_removed_file_is_pruned_and_leaves_the_cache(cli: Any, write: Any, cache: Path) -> None:
    write("shop/web.yaml", WEB)
    file = write("shop/db.yaml", DB)
    cli("apply", "--prune", "shop", "-f", file.parent)
    file.unlink()
    done = cli("apply", "--prune", "shop", "--yes", "-f", file.parent)
    assert done.out == "deleted: 1 job\nunchanged: 1 job\n"
    assert b'"db"' not in next(cache.iterdir()).read_bytes()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{WEB}---\n{DB}unknown: 1\n", "shop.yaml:5: job db: unknown field"),
        ("kind: job\nname: web\nspec:\n  color: #fff\n", "# begins a comment"),
    ],
)
def test_errors_and_warnings_are_repeated(cli: Any, write: Any, text: str, message: str) -> None:
    arguments = "apply", "--dry-run", "-f", write("shop.yaml", text)
    first = cli(*arguments)
    assert message in first.err and cli(*arguments) == first


@pytest.mark.parametrize(
    "text",
    [
        "kind: secret\nname: pin\nvalue: '1234'\n",
        'kind: "\\x73ecret"\nname: pin\nvalue: "1234"\n',
        "kind: token\nname: ci\n",
        "# Kind: Secret\n# value: '1234'\n",
    ],
)
def test_file_with_a_secret_leaves_nothing(cli: Any, write: Any, cache: Path, text: str) -> None:
    cli("apply", "-f", write("shop.yaml", WEB))
    assert list(cache.iterdir())
    cli("apply", "-f", write("shop.yaml", f"{WEB}---\n{text}"))
    assert not list(cache.iterdir())


def test_pipes_are_not_cached(cli: Any, cache: Path) -> None:
    reader, writer = os.pipe()
    os.write(writer, DB.encode())
    os.close(writer)
    done = cli("apply", "-f", "-", "-f", f"/dev/fd/{reader}", stdin=WEB)
    os.close(reader)
    assert done.out == "created: 2 jobs\n" and not cache.exists()


def test_small_input_is_not_cached(
    cli: Any, write: Any, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parse_cache, "MIN_BYTES", 1000)
    assert cli("apply", "-f", write("web.yaml", WEB)).code == 0 and not cache.exists()


@pytest.mark.parametrize(
    "damage",
    [
        lambda file: file.write_bytes(file.read_bytes().replace(b"web:1", b"web:2")),
        lambda file: file.write_bytes(file.read_bytes()[:-9]),
        lambda file: file.write_bytes(b""),
        lambda file: file.chmod(0o666),
    ],
)
def test_untrustworthy_cache_is_replaced(
    cli: Any, write: Any, cache: Path, parsed: list[str], damage: Callable[[Path], object]
) -> None:
    file = write("web.yaml", WEB)
    cli("apply", "-f", file)
    damage(next(cache.iterdir()))
    for _ in range(2):
        assert cli("apply", "-f", file).out == "unchanged: 1 job\n"
    assert parsed == ["web.yaml"] * 2
    assert [stat.S_IMODE(path.stat().st_mode) for path in (cache, *cache.iterdir())] == [
        0o700,
        0o600,
    ]


@pytest.mark.parametrize("create", [os.mkfifo, os.mkdir])
def test_special_file_in_place_of_the_cache_is_ignored(
    cli: Any, write: Any, cache: Path, create: Callable[[Path], object]
) -> None:
    file = write("web.yaml", WEB)
    cli("apply", "-f", file)
    [cache_file] = cache.iterdir()
    cache_file.unlink()
    create(cache_file)
    done = cli("apply", "-f", file)
    assert (done.code, done.out, done.err) == (0, "unchanged: 1 job\n", "")


def test_unwritable_cache_changes_no_output(cli: Any, write: Any) -> None:
    write(".cache", "This is not a directory.")
    done = cli("apply", "-f", write("web.yaml", WEB))
    assert (done.code, done.out, done.err) == (0, "created: 1 job\n", "create  job web\n")


def save_entry(source: str) -> None:
    cache = ParseCache([source])
    cache.add("text", [{"kind": "job"}])
    cache.save()


def test_other_version_does_not_use_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    save_entry("shop")
    assert ParseCache(["shop"]).get("text")
    monkeypatch.setattr(parse_cache, "__version__", "99.0.0")
    assert ParseCache(["shop"]).get("text") is None


def test_nothing_is_written_to_another_users_directory(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    save_entry("shop")
    assert not cache.exists()


def test_oldest_cache_file_is_deleted_at_the_size_limit(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    save_entry("a")
    oldest = next(cache.iterdir())
    os.utime(oldest, (0, 0))
    monkeypatch.setattr(parse_cache, "MAX_BYTES", 2 * oldest.stat().st_size)
    save_entry("b")
    save_entry("c")
    assert [ParseCache([source]).get("text") is not None for source in "abc"] == [False, True, True]
