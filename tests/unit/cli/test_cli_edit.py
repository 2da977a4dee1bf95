"""`edit`: a real editor process on the document, compare-and-set, and nothing left behind."""

from __future__ import annotations

import io
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.main import run
from tests.harness.memory_node import ServedNode


@pytest.fixture
def editor(
    write: Callable[..., Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[[str], None]:
    """Makes a shell script the editor; its $1 is the file. Temporary files are in tmp_path/tmp."""
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))

    def use(script: str) -> None:
        path = write("editor", f"#!/bin/sh\n{script}\n")
        monkeypatch.setenv("EDITOR", f"sh {path}")
        monkeypatch.delenv("VISUAL", raising=False)

    return use


def left(tmp_path: Path) -> list[Path]:
    """The files that an edit left."""
    return [path for path in (tmp_path / "tmp").rglob("*") if path.is_file()]


def test_what_was_changed_is_written(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None], tmp_path: Path
) -> None:
    """And only that: labels stay, `meta` is not in the text."""
    served.node.jobs.put("web", {"image": "web:1"}, labels={"team": "shop"})
    editor('grep -q meta "$1" && exit 9; sed -i s/web:1/web:2/ "$1"')
    done = cli("job", "edit", "web")
    assert (done.code, done.out) == (0, "job web: revision 2\n"), done.err
    job = served.node.jobs.get("web")
    assert (job.spec, job.labels) == ({"image": "web:2"}, {"team": "shop"})
    assert left(tmp_path) == []


def test_without_a_change_nothing_is_written(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None], tmp_path: Path
) -> None:
    """Also when only the text differs, not what it says; nor when the editor fails."""
    served.node.acl.put_policy("p", [{"resource": "job", "name": "*", "actions": ["read"]}])
    editor('echo "# seen" >> "$1"')
    assert cli("acl", "policy", "edit", "p").out == "policy p: unchanged\n"
    editor("exit 3")
    failed = cli("acl", "policy", "edit", "p")
    assert failed.code == 1 and "exited with code 3: nothing was written" in failed.err
    assert served.node.replicator.machine.revision == 1
    assert left(tmp_path) == []


def test_on_a_conflict_the_text_is_kept_for_its_owner_only(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None], tmp_path: Path
) -> None:
    """Somebody wrote meanwhile: exit code 14, and the hint cannot undo their write."""
    served.node.secrets.put("db", "one")
    editor(
        'sed -i s/one/two/ "$1"; python3 -m heroctl_cli secret put -f - <<E\n'
        "{name: db, value: three}\nE"
    )
    done = cli("secret", "edit", "db")
    assert done.code == 14, done.err
    (kept,) = left(tmp_path)
    assert (
        f"saved in {kept}; reapply them to the latest version: heroctl secret edit db" in done.err
    )
    assert "put -f" not in done.err and "two" in kept.read_text()
    assert stat.S_IMODE(kept.parent.stat().st_mode) == 0o700
    assert served.node.secrets.get("db").value == b"three"


def test_a_text_that_is_wrong_is_kept_too(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None], tmp_path: Path
) -> None:
    """Another name would write another row; a mistake in YAML has its line."""
    served.node.jobs.put("web", {"n": 1})
    for script, said in (("s/web/wob/", "one document, for job web"), ("s/n:/[/", ":4:3: this [")):
        editor(f'sed -i {script} "$1"')
        done = cli("job", "edit", "web")
        assert done.code == 2 and said in done.err and "your edits are saved" in done.err, done.err
    assert len(left(tmp_path)) == 2


def test_a_text_that_was_put_right_does_not_overwrite_what_came_since(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None]
) -> None:
    """The command that the hint gives expects the revision that was edited."""
    served.node.jobs.put("web", {"n": 1})
    editor('sed -i s/spec/spce/ "$1"')
    hint = cli("job", "edit", "web").err.splitlines()[-1]
    put = hint.partition("correct the file, then run: heroctl ")[2].split()
    path = Path(put[3])
    path.write_text(path.read_text().replace("spce", "spec"))
    assert cli(*put).code == 0
    served.node.jobs.put("web", {"n": "theirs"})
    assert cli(*put).code == 14 and served.node.jobs.get("web").spec == {"n": "theirs"}


def test_an_editor_that_is_not_there_is_named(
    served: ServedNode, cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With how to choose another."""
    served.node.jobs.put("web", {})
    monkeypatch.setenv("VISUAL", "no-such-editor")
    done = cli("job", "edit", "web")
    assert done.code == 2 and "cannot start the editor 'no-such-editor'" in done.err


def test_an_editor_with_a_window_is_waited_for(
    served: ServedNode,
    editor: Callable[[str], None],
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> None:
    """It returns at once, while the text is being changed: the person says when it is saved."""

    class Person(io.StringIO):
        def isatty(self) -> bool:
            return True

        def readline(self, _: int | None = -1, /) -> str:
            (path,) = left(tmp_path)
            path.write_text(path.read_text().replace("web:1", "web:2"))
            return "\n"

    served.node.jobs.put("web", {"image": "web:1"})
    editor("exit 0")
    monkeypatch.setattr("sys.stdin", Person())
    assert run(["job", "edit", "web"]) == 0
    assert "press Enter after saving the file" in capfd.readouterr().err
    assert served.node.jobs.get("web").spec == {"image": "web:2"} and left(tmp_path) == []


def test_without_a_terminal_an_editor_has_to_wait_itself(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None]
) -> None:
    """Nobody can be asked; how an editor waits is told."""
    served.node.jobs.put("web", {})
    editor("exit 0")
    done = cli("job", "edit", "web")
    assert done.out == "job web: unchanged\n" and "EDITOR='code --wait'" in done.err


def test_a_changed_text_outlives_an_interrupt(
    served: ServedNode, cli: Callable[..., Any], editor: Callable[[str], None], tmp_path: Path
) -> None:
    """Whoever presses Ctrl-C has perhaps written for an hour."""
    served.node.jobs.put("web", {"image": "web:1"})
    editor('sed -i s/web:1/web:2/ "$1"; kill -INT $PPID')
    done = cli("job", "edit", "web")
    (kept,) = left(tmp_path)
    assert done.code == 130 and f"your edits are saved in {kept}" in done.err
