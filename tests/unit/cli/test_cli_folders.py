"""Which files of a folder are read, what is said about the others, and what --prune makes of it."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.harness.memory_node import ServedNode

JOB = "kind: job\nname: {}\nspec: {{image: web:1}}\n"


@pytest.fixture
def shop(cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]) -> Path:
    """A folder that was applied as the set `shop`, with the jobs web and cart."""
    write("shop/web.yaml", JOB.format("web"))
    folder = write("shop/deep/cart.yaml", JOB.format("cart")).parents[1]
    done = cli("apply", "-f", folder, "--prune", "shop")
    assert (done.code, done.out, done.err.splitlines()[0]) == (
        0,
        "created: 2 jobs\n",
        "2 files read",
    )
    return folder


def names(served: ServedNode) -> list[str]:
    """Of the jobs that the cluster has."""
    return [job.name for job in served.node.jobs.list()]


@pytest.mark.parametrize("name", ["cart.YAML", "cart.Yml", "cart.JSON"])
def test_a_suffix_may_be_in_any_case(
    cli: Callable[..., Any], served: ServedNode, shop: Path, name: str
) -> None:
    """As Windows and cameras write it."""
    cart = shop / "deep/cart.yaml"
    cart.write_text(json.dumps({"kind": "job", "name": "cart", "spec": {"image": "web:1"}}))
    cart.rename(cart.with_name(name))
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert (done.out, done.err) == ("unchanged: 2 jobs\n", "2 files read\n")
    assert names(served) == ["cart", "web"]


def test_links_are_followed(
    cli: Callable[..., Any], served: ServedNode, shop: Path, tmp_path: Path
) -> None:
    """To files and to folders, and what two links lead to is read once."""
    shutil.move(shop / "deep", tmp_path / "elsewhere")
    (shop / "linked").symlink_to(tmp_path / "elsewhere")
    (shop / "again").symlink_to("linked")
    (shop / "web.yaml").rename(tmp_path / "web.txt")
    (shop / "web.yaml").symlink_to(tmp_path / "web.txt")
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert (done.out, done.err) == ("unchanged: 2 jobs\n", "2 files read\n")


def test_a_loop_of_links_is_an_error(cli: Callable[..., Any], shop: Path) -> None:
    """It names the link."""
    (shop / "deep/up").symlink_to(shop)
    done = cli("apply", "-f", shop)
    assert (
        done.code == 2 and f"{shop}/deep/up: links to its own ancestor directory {shop}" in done.err
    )
    (shop / "deep/up").unlink()
    (shop / "deep/up").symlink_to("up")
    done = cli("apply", "-f", shop)
    assert done.code == 2 and f"{shop}/deep/up: symbolic link loop" in done.err


def empty(path: Path) -> None:
    """What a full disk leaves."""
    os.truncate(path, 0)


def dangling(path: Path) -> None:
    """A link whose file is gone."""
    path.unlink()
    path.symlink_to("gone.yaml")


def pipe(path: Path) -> None:
    """What would keep a reader waiting for ever."""
    path.unlink()
    os.mkfifo(path)


def submodule(path: Path) -> None:
    """A folder whose files were not fetched."""
    path.unlink()
    path.mkdir()


def renamed(suffix: str) -> Callable[[Path], None]:
    """A file under a name that says no document."""

    def rename(path: Path) -> None:
        path.rename(path.with_name(f"cart{suffix}"))

    return rename


@pytest.mark.parametrize(
    ("spoil", "told"),
    [
        (empty, "cart.yaml (empty)"),
        (dangling, "cart.yaml (no such file or directory)"),
        (pipe, "cart.yaml (not a regular file)"),
        (submodule, "cart.yaml (empty directory)"),
        (renamed(".yaml.bak"), "cart.yaml.bak (not .yaml, .yml or .json)"),
        (renamed(".yaml.j2"), "cart.yaml.j2 (not .yaml, .yml or .json)"),
        (renamed(".ymal"), "cart.ymal (not .yaml, .yml or .json)"),
        (renamed(""), "cart (not .yaml, .yml or .json)"),
    ],
)
def test_what_was_not_read_does_not_count_as_deleted(
    cli: Callable[..., Any],
    served: ServedNode,
    shop: Path,
    spoil: Callable[[Path], None],
    told: str,
) -> None:
    """It is named, nothing is deleted, the rest is applied; later the row can still be pruned."""
    spoil(shop / "deep/cart.yaml")
    (shop / "new.yaml").write_text(JOB.format("new"))
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert (done.code, done.out) == (0, "created: 1 job\nunchanged: 1 job\n"), done.err
    assert f"2 files read, 1 skipped: {shop}/deep/{told}" in done.err
    assert f"keep    job cart: it may be in {shop}/deep/cart" in done.err
    assert names(served) == ["cart", "new", "web"]
    shutil.rmtree(shop / "deep")
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert done.out == "deleted: 1 job\nunchanged: 2 jobs\n", done.err


def test_what_is_no_document_does_not_keep_rows(
    cli: Callable[..., Any], served: ServedNode, shop: Path
) -> None:
    """Notes and scripts are named; what is hidden and what editors leave is not even that."""
    shutil.rmtree(shop / "deep")
    (shop / ".git").mkdir()
    for name in (".git/config.yaml", ".DS_Store", ".web.yaml.swp", "web.yaml~", "#web.yaml#"):
        (shop / name).write_text(JOB.format("cart"))
    (shop / "README.md").write_text("As in\n```\n" + JOB.format("cart"))
    (shop / "Makefile").write_text("apply:\n\theroctl apply -f .\n")
    (shop / "logo.png").write_bytes(b"\x89PNG\r\n\x1a\n\0\0")
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes", "-o", "json")
    assert done.code == 0 and names(served) == ["web"], done.err
    skipped = [(item["file"], item["why"]) for item in json.loads(done.out)["skipped"]]
    why = "not .yaml, .yml or .json"
    assert skipped == [(f"{shop}/{name}", why) for name in ("Makefile", "README.md", "logo.png")]
    assert json.loads(done.out)["files"] == 1


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("kind: Kustomization\nresources: [web.yaml]\n", "kind is 'Kustomization'; allowed: node"),
        ("replicas: 3\n", "kind is missing; allowed: node"),
        ("\0" * 100, "contains only zero bytes"),
    ],
)
def test_a_file_that_should_have_documents_and_has_none_stops_everything(
    cli: Callable[..., Any], served: ServedNode, shop: Path, text: str, said: str
) -> None:
    """It may be one of ours that was spoiled: nothing is written, and nothing deleted."""
    shutil.rmtree(shop / "deep")
    (shop / "values.yaml").write_text(text)
    (shop / "new.yaml").write_text(JOB.format("new"))
    done = cli("apply", "-f", shop, "--prune", "shop", "--yes")
    assert done.code == 2 and f"{shop}/values.yaml:1" in done.err and said in done.err, done.err
    assert names(served) == ["cart", "web"]


def test_put_names_what_it_skips(cli: Callable[..., Any], shop: Path) -> None:
    """The same reader, the same words."""
    empty(shop / "web.yaml")
    done = cli("job", "put", "-f", shop)
    assert done.err == f"1 file read, 1 skipped: {shop}/web.yaml (empty)\n"


def test_of_many_skipped_files_the_first_are_named(cli: Callable[..., Any], shop: Path) -> None:
    """Those that may hold documents come first."""
    for number in range(30):
        (shop / f"a{number:02}.png").write_bytes(b"\x89PNG")
    empty(shop / "web.yaml")
    (line,) = [x for x in cli("apply", "-f", shop).err.splitlines() if "skipped" in x]
    assert line.startswith(f"1 file read, 31 skipped: {shop}/web.yaml (empty), {shop}/a00.png")
    assert line.endswith("and 26 more")
