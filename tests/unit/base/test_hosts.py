"""Recognizing the program that hosts the library."""

from __future__ import annotations

import sys
import threading
from pathlib import Path

import pytest

from heroctl_core import Client
from heroctl_core.base.hosts import find_interpreter, is_reloader_parent


@pytest.mark.parametrize("executable", ["/usr/bin/uwsgi", "", None])
def test_interpreter_of_the_environment_replaces_the_server(
    executable: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", executable)
    assert Path(find_interpreter()).parent == Path(sys.prefix, "bin")


@pytest.mark.parametrize(
    ("command", "run_main", "is_parent"),
    [
        ("runserver 8000", "", True),
        ("runserver 8000", "true", False),
        ("runserver --noreload", "", False),
        ("migrate", "", False),
    ],
)
def test_only_the_parent_of_djangos_reloader_is_recognized(
    command: str, run_main: str, is_parent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "django.utils.autoreload", sys)
    monkeypatch.setattr(sys, "argv", ["manage.py", *command.split()])
    monkeypatch.setenv("RUN_MAIN", run_main)
    assert is_reloader_parent() is is_parent


def test_parent_of_werkzeugs_reloader_runs_no_work(monkeypatch: pytest.MonkeyPatch) -> None:
    def restart_with_reloader() -> None:
        with Client("unix:unused.sock") as cp:
            assert repr(cp.elect("a", print)) == "<Election a, closed>"
            assert "standing by" in repr(cp.control("a", lambda *_: None, keys=list))

    assert threading.current_thread() is threading.main_thread()
    monkeypatch.setitem(sys.modules, "werkzeug._reloader", sys)
    assert not is_reloader_parent()
    restart_with_reloader()
