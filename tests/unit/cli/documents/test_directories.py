"""Tests for which files in a directory are read or skipped, and the effect on --prune."""

from __future__ import annotations

import errno
import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.harness.cli.hints import run_hinted_commands
from tests.harness.in_memory.memory_node import ServedNode

JOB = "kind: job\nname: {}\nspec: {{image: web:1}}\n"


@pytest.fixture
def shop(cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]) -> Path:
    """Apply a directory with the jobs web and cart as the set `shop`."""
    write("shop/web.yaml", JOB.format("web"))
    folder = write("shop/deep/cart.yaml", JOB.format("cart")).parents[1]
    done = cli("apply", "-f", folder, "--prune", "shop")
    assert (done.code, done.out, done.err.splitlines()[0]) == (
        0,
        "created: 2 jobs\n",
        "2 files read",
    )
    return folder


def list_job_names(served: ServedNode) -> list[str]:
    return [job.name for job in served.node.jobs.list()]


@pytest.mark.parametrize("name", ["cart.YAML", "cart.Yml", "cart.JSON"])
def test_file_suffix_is_case_insensitive(
    cli: Callable[..., Any], served: ServedNode, shop: Path, name: str
) -> None:
    cart = shop / "deep/cart.yaml"
    cart.write_text(json.dumps({"kind": "job", "name": "cart", "spec": {"image": "web:1"}}))
    cart.rename(cart.with_name(name))
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert (done.out, done.err) == ("unchanged: 2 jobs\n", "2 files read\n")
    assert list_job_names(served) == ["cart", "web"]


def test_symlinks_are_followed_and_targets_read_once(
    cli: Callable[..., Any], served: ServedNode, shop: Path, tmp_path: Path
) -> None:
    shutil.move(shop / "deep", tmp_path / "elsewhere")
    (shop / "linked").symlink_to(tmp_path / "elsewhere")
    (shop / "again").symlink_to("linked")
    (shop / "web.yaml").rename(tmp_path / "web.txt")
    (shop / "web.yaml").symlink_to(tmp_path / "web.txt")
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert (done.out, done.err) == ("unchanged: 2 jobs\n", "2 files read\n")


def test_symlink_loop_is_an_error(cli: Callable[..., Any], shop: Path) -> None:
    (shop / "deep/up").symlink_to(shop)
    done = cli("apply", "-f", shop)
    assert (
        done.code == 2 and f"{shop}/deep/up: links to its own ancestor directory {shop}" in done.err
    )
    (shop / "deep/up").unlink()
    (shop / "deep/up").symlink_to("up")
    done = cli("apply", "-f", shop)
    assert done.code == 2 and f"{shop}/deep/up: symbolic link loop" in done.err


@pytest.mark.parametrize("command", [("apply",), ("job", "put")])
@pytest.mark.parametrize(("call", "name"), [("iterdir", "deep"), ("stat", "deep/cart.yaml")])
def test_unreadable_subdirectory_is_named_and_skipped(
    cli: Callable[..., Any],
    served: ServedNode,
    shop: Path,
    monkeypatch: pytest.MonkeyPatch,
    command: tuple[str, ...],
    call: str,
    name: str,
) -> None:
    original = getattr(Path, call)

    def deny(path: Path, **options: Any) -> Any:
        if path == shop / name:
            raise PermissionError(errno.EACCES, "Permission denied")
        return original(path, **options)

    (shop / "new.yaml").write_text(JOB.format("new"))
    monkeypatch.setattr(Path, call, deny)  # Root can read any directory, whatever its mode.
    done = cli(*command, "-f", shop)
    assert done.code == 0 and f"1 skipped: {shop}/{name} (permission denied)" in done.err
    assert list_job_names(served) == ["cart", "new", "web"]


def test_lost_and_found_of_a_volume_is_not_read(cli, served, shop):
    (shop / "lost+found").mkdir()
    (shop / "lost+found" / "old.yaml").write_text(JOB.format("old"))
    assert cli("apply", "-f", shop).code == 0
    assert list_job_names(served) == ["cart", "web"]


def truncate_file(path: Path) -> None:
    """Truncate the file, as a full disk would."""
    os.truncate(path, 0)


def make_dangling_link(path: Path) -> None:
    path.unlink()
    path.symlink_to("gone.yaml")


def make_fifo(path: Path) -> None:
    """Replace the file with a FIFO, which would block a reader forever."""
    path.unlink()
    os.mkfifo(path)


def make_empty_directory(path: Path) -> None:
    """Replace the file with an empty directory, like an unfetched Git submodule."""
    path.unlink()
    path.mkdir()


def rename_with_suffix(suffix: str) -> Callable[[Path], None]:
    """Return a function that gives a file a suffix that is not read."""

    def rename(path: Path) -> None:
        path.rename(path.with_name(f"cart{suffix}"))

    return rename


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "expected"),
    [
        (truncate_file, "cart.yaml (empty)"),
        (make_dangling_link, "cart.yaml (no such file or directory)"),
        (make_fifo, "cart.yaml (not a regular file)"),
        (make_empty_directory, "cart.yaml (empty directory)"),
        (rename_with_suffix(".yaml.bak"), "cart.yaml.bak (not .yaml, .yml or .json)"),
        (rename_with_suffix(".yaml.j2"), "cart.yaml.j2 (not .yaml, .yml or .json)"),
        (rename_with_suffix(".ymal"), "cart.ymal (not .yaml, .yml or .json)"),
        (rename_with_suffix(""), "cart (not .yaml, .yml or .json)"),
    ],
)
def test_resource_in_a_skipped_file_is_not_pruned(
    cli: Callable[..., Any],
    served: ServedNode,
    shop: Path,
    spoil: Callable[[Path], None],
    expected: str,
) -> None:
    spoil(shop / "deep/cart.yaml")
    (shop / "new.yaml").write_text(JOB.format("new"))
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert (done.code, done.out) == (9, "created: 1 job\nunchanged: 1 job\n"), done.err
    assert "1 resource could not be pruned" in done.err
    assert f"2 files read, 1 skipped: {shop}/deep/{expected}" in done.err
    assert f"keep    job cart: it may be in {shop}/deep/cart" in done.err
    assert list_job_names(served) == ["cart", "new", "web"]
    shutil.rmtree(shop / "deep")
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert done.out == "deleted: 1 job\nunchanged: 2 jobs\n", done.err


def test_skipped_file_is_no_failure_unless_it_prevents_a_deletion(
    cli: Callable[..., Any], served: ServedNode, shop: Path
) -> None:
    apply = ("apply", "-f", shop, "--prune", "shop", "--yes")
    (shop / "placeholder.yaml").touch()
    assert cli(*apply).code == 0
    (shop / "web.yaml").unlink()
    assert cli(*apply, "--dry-run").code == 0
    assert cli(*apply, "-o", "json").code == 9
    served.node.jobs.put("web", {"changed": "manually"})
    refused = cli(*apply)
    assert refused.code == 9
    run_hinted_commands(cli, refused.err)
    assert cli(*apply).code == 0


def test_non_document_files_do_not_block_pruning(
    cli: Callable[..., Any], served: ServedNode, shop: Path
) -> None:
    """They are listed as skipped, except for hidden files and editor leftovers."""
    shutil.rmtree(shop / "deep")
    (shop / ".git").mkdir()
    for name in (".git/config.yaml", ".DS_Store", ".web.yaml.swp", "web.yaml~", "#web.yaml#"):
        (shop / name).write_text(JOB.format("cart"))
    (shop / "README.md").write_text("As in\n```\n" + JOB.format("cart"))
    (shop / "Makefile").write_text("apply:\n\theroctl apply -f .\n")
    (shop / "logo.png").write_bytes(b"\x89PNG\r\n\x1a\n\0\0")
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes", "-o", "json")
    assert done.code == 0 and list_job_names(served) == ["web"], done.err
    skipped = [(item["file"], item["why"]) for item in json.loads(done.out)["skipped"]]
    why = "not .yaml, .yml or .json"
    assert skipped == [(f"{shop}/{name}", why) for name in ("Makefile", "README.md", "logo.png")]
    assert json.loads(done.out)["files"] == 1


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("kind: Kustomization\nresources: [web.yaml]\n", "kind is 'Kustomization'; allowed: node"),
        ("replicas: 3\n", "kind is missing; allowed: node"),
        ("\0" * 100, "contains only zero bytes"),
    ],
)
def test_invalid_document_file_aborts_the_apply(
    cli: Callable[..., Any], served: ServedNode, shop: Path, text: str, expected: str
) -> None:
    """It may be a damaged member of the set, so nothing is written or deleted."""
    shutil.rmtree(shop / "deep")
    (shop / "values.yaml").write_text(text)
    (shop / "new.yaml").write_text(JOB.format("new"))
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert done.code == 2 and f"{shop}/values.yaml:1" in done.err and expected in done.err, done.err
    assert list_job_names(served) == ["cart", "web"]


def test_put_reports_skipped_files(cli: Callable[..., Any], shop: Path) -> None:
    truncate_file(shop / "web.yaml")
    done = cli("job", "put", "-f", shop)
    assert done.err == f"1 file read, 1 skipped: {shop}/web.yaml (empty)\n"


def test_skipped_list_is_truncated_with_likely_documents_first(
    cli: Callable[..., Any], shop: Path
) -> None:
    for number in range(30):
        (shop / f"a{number:02}.png").write_bytes(b"\x89PNG")
    truncate_file(shop / "web.yaml")
    (line,) = [x for x in cli("apply", "-f", shop).err.splitlines() if "skipped" in x]
    assert line.startswith(f"1 file read, 31 skipped: {shop}/web.yaml (empty), {shop}/a00.png")
    assert line.endswith("and 26 more")
