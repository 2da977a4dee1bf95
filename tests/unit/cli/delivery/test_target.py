"""How `heroctl template` writes, checks and reloads its file."""

from __future__ import annotations

import grp
import os
import shlex
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture
def target(tmp_path: Path) -> Path:
    return tmp_path / "it's app.conf"


@pytest.fixture
def render(cli: Any, served: ServedNode, write: Any, target: Path) -> Callable[..., Any]:
    """Return a function that stores a value and renders it with the given options."""
    template = write("t.j2", "{{ setting('a') }}")

    def call(value: str, *options: object) -> Any:
        served.node.settings.put("a", value)
        return cli("template", template, "--to", target, *options)

    return call


def read_mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [("secret", 0o640, 0o640), ("secret", 0o644, 0o600), ("setting", 0o644, 0o644)],
)
def test_mode_is_kept_unless_new_secrets_would_be_public(
    cli: Any, served: ServedNode, write: Any, target: Path, kind: str, old: int, new: int
) -> None:
    template = write("t.j2", f"{{{{ {kind}('a') }}}}")
    target.write_text("one")
    target.chmod(old)
    for value, outcome, mode in (("one", "unchanged", old), ("two", "written", new)):
        getattr(served.node, f"{kind}s").put("a", value)
        done = cli("template", template, "--to", target)
        assert outcome in done.out and read_mode(target) == mode
        assert ("--mode" in done.err) == (old != new)


def test_mode_and_owner_can_be_chosen(render: Any, target: Path) -> None:
    group = grp.getgrgid(1 if os.geteuid() == 0 else os.getegid())
    render("one")
    assert render("one", "--mode", "644", "--owner", f":{group.gr_name}").code == 0
    assert (read_mode(target), target.stat().st_gid) == (0o644, group.gr_gid)
    render("two")
    assert target.stat().st_gid == group.gr_gid


@pytest.mark.parametrize(
    "options", [("--mode", "999"), ("--owner", "no-such-user"), ("--to", "-", "--watch")]
)
def test_bad_option_writes_nothing(render: Any, target: Path, options: tuple[str, ...]) -> None:
    assert render("one", *options).code == 2 and not target.exists()


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_result_can_go_to_stdout(render: Any, name: str) -> None:
    assert render("a\x1bü\n", "--to", name).out == "a\x1bü\n"


@pytest.mark.process
@pytest.mark.parametrize("check", ["grep -q good", "grep -q good {} && true"])
def test_rejected_file_is_neither_installed_nor_loaded(
    render: Any, target: Path, tmp_path: Path, check: str
) -> None:
    options = ("--check", check, "--then", f"echo >> {tmp_path}/reloads")
    assert render("good", *options).code == 0
    files = set(tmp_path.iterdir())
    done = render("bad", *options)
    assert done.code == 1 and "was not replaced, because --check exited with code 1" in done.err
    assert (target.read_text(), (tmp_path / "reloads").read_text()) == ("good", "\n")
    assert set(tmp_path.iterdir()) == files


@pytest.mark.process
def test_failed_reload_is_repeated_until_it_succeeds(render: Any, tmp_path: Path) -> None:
    then = ("--then", f"echo >> {tmp_path}/tries; test -e {tmp_path}/up")
    assert [render("one", *then).code for _ in range(2)] == [1, 1]
    (tmp_path / "up").touch()
    assert [render("one", *then).code for _ in range(2)] == [0, 0]
    assert (tmp_path / "tries").read_text() == "\n" * 3


@pytest.mark.process
def test_hanging_reload_is_stopped(render: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("heroctl_cli.delivery.target.COMMAND_TIMEOUT_S", 0.1)
    assert "--then did not finish within 0.1 s" in render("one", "--then", "tail -f /dev/null").err


@pytest.mark.process
def test_unchecked_file_is_hidden_from_an_include_pattern(render: Any, tmp_path: Path) -> None:
    (directory := tmp_path / "sites-enabled").mkdir()
    check = f'test -s {{}} && test -z "$(ls {directory})"'
    assert render("one", "--to", directory / "app", "--check", check).code == 0


@pytest.mark.parametrize("remedy", ["put", "hint", "delete"])
def test_new_cluster_does_not_empty_the_file(
    cli: Any, served: ServedNode, write: Any, target: Path, remedy: str
) -> None:
    node = served.node
    text = "[{{ settings('shop/') | join }}{{ settings('unused/') | join }}]"
    command = ("template", write("t.j2", text), "--to", target)
    node.settings.put("shop/a", 1)
    cli(*command)
    node.replicator.cluster_id = "11" * 16
    node.settings.delete("shop/a")
    for _ in range(2):
        done = cli(*command)
        assert done.code != 0 and target.read_text() == "[a]"
    if remedy == "put":
        node.settings.put("shop/b", 1)
        assert cli(*command).code == 0 and target.read_text() == "[b]"
        node.settings.delete("shop/b")  # Within one cluster, a prefix may become empty.
    elif remedy == "hint":
        Path(*shlex.split(done.err.partition("run: rm ")[2])).unlink()
    else:
        target.unlink()
    assert cli(*command).code == 0 and target.read_text() == "[]"


def test_unusable_record_of_the_origin_is_ignored(render: Any, target: Path) -> None:
    target.with_name(f".{target.name}.origin").mkdir()
    assert render("one").code == 0 and target.read_text() == "one"
