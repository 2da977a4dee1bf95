"""`heroctl_core.connect` with real node processes. tests/system runs it under web servers."""

from __future__ import annotations

import inspect
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    Busy,
    Client,
    Config,
    ConfigError,
    ControlPlane,
    NoKey,
    UsageError,
    WrongKey,
    connect,
    generate_key_file,
)
from heroctl_core.node.keys.cache import read_key_cache
from heroctl_core.node_process import decide_exit
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.worker_nodes import find_node_processes, list_started_nodes, stop_node

EXTENSION = """
import logging
from heroctl_core import Extension
logging.getLogger("tables").warning("using https://user:hush@example.org/")
MARK = Extension("mark", lambda rows, payload, stamp: {"release": b"%s"}, 1)
"""
CALLER_ONLY_EXTENSION = """
import sys, heroctl_core
if "pytest" not in sys.modules: raise ImportError("only in the caller")
OTHER = heroctl_core.Extension("other", lambda *_: {})
"""


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return the path of a data directory, whose node is stopped after the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path / "state"
    stop_node(tmp_path / "state")
    sys.modules.pop("own_tables", None)


def test_node_is_shared_restarted_and_replaced_once(state: Path) -> None:
    generate_key_file("key")
    generate_key_file("other.key")
    Path("own_tables.py").write_text(EXTENSION % "old")
    options: dict[str, Any] = {"key_file": "key", "extensions": ["own_tables:MARK"]}
    with connect(data_dir="state", **options) as old, old.lock("held", ttl_s=60) as lock:
        connect(data_dir=state, **options).close()
        old.secrets.put("password", b"x")
        old.extensions["mark"].call(b"")
        assert old.extensions["mark"].get("release") == b"old"
        (first,) = list_started_nodes(state)
        assert "using https://(hidden)@" in (state / "workers/node.log").read_text()

        os.kill(first, signal.SIGKILL)
        wait(lambda: len(list_started_nodes(state)) == 2)  # No request is needed for that.
        assert old.secrets.get("password").value == b"x"

        Path("own_tables.py").write_text(EXTENSION % "newer")
        connect(data_dir="state", **options).close()
        old.extensions["mark"].call(b"")
        assert old.extensions["mark"].get("release") == b"newer"
        assert len(list_started_nodes(state)) == 3

        with pytest.raises(WrongKey):
            connect(data_dir="state", **{**options, "key_file": "other.key"})
        assert old.secrets.get("password").value == b"x"
        assert len(list_started_nodes(state)) == 3

        # A caller whose node cannot start gets the error, and the others get their node back.
        # Repeating the call does not interrupt them again.
        Path("caller_only.py").write_text(CALLER_ONLY_EXTENSION)
        for _ in range(2):
            with pytest.raises(UsageError, match="only in the caller"):
                connect(data_dir="state", key_file="key", extensions=["caller_only:OTHER"])
            assert wait(lambda: old.secrets.get("password")).value == b"x"
            assert len(wait(lambda: list_started_nodes(state)[3:])) == 1
        assert old.locks.get("held").revision == lock.fence
        os.kill(list_started_nodes(state)[-1], signal.SIGTERM)
    wait(lambda: not find_node_processes(state))
    with ControlPlane.open(data_dir=state, key_file="key") as node:
        assert not node.locks.list()  # The node stayed until the lock was released.


def test_key_can_be_added_to_a_shared_node_but_not_replaced(state: Path) -> None:
    """Without secrets, the node would start with the other key, and use it for new backups."""
    key_id = generate_key_file("key").key_id
    generate_key_file("other.key")
    with connect(data_dir=state), connect(data_dir=state, key_file="key") as service:
        service.settings.put("a", 1)
        # The check reads this file, which the node updates shortly after it has begun to serve.
        wait(lambda: (cached := read_key_cache(state)) and cached.presented == key_id)
        with pytest.raises(WrongKey):
            connect(data_dir=state, key_file="other.key")
        assert len(list_started_nodes(state)) == 2


def test_omitted_arguments_are_kept_while_their_caller_is_connected(
    state: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def read_node_arguments() -> Any:
        return json.loads((state / "workers/request.json").read_text())["arguments"]

    generate_key_file("key")
    Path("backups").mkdir()
    Path("own_tables.py").write_text(EXTENSION % "old")
    with connect(data_dir=state, key_file="key", extensions=["own_tables:MARK"]) as service:
        connect(data_dir=state).close()
        assert len(list_started_nodes(state)) == 1
        assert "keeps it: key_file, extension mark" in caplog.text

        connect(data_dir=state, key_file="key", backup="backups").close()
        assert len(list_started_nodes(state)) == 2
        assert read_node_arguments()["backup"]
        service.extensions["mark"].call(b"")
    connect(data_dir=state, key_file="key", extensions=["own_tables:MARK"]).close()
    assert read_node_arguments()["backup"] is None


def test_node_is_replaced_once_after_a_module_of_an_extension_has_changed(state: Path) -> None:
    def call() -> bytes | None:
        with connect(data_dir=state, extensions=["own_tables:MARK"]) as cp:
            cp.extensions["mark"].call(b"")
            return cp.extensions["mark"].get("release")

    # The import happens only in the node, and only when the function runs.
    Path("own_tables.py").write_text(EXTENSION.replace('b"%s"', "__import__('rules').VALUE"))
    Path("rules.py").write_text("VALUE = b'old'")
    assert call() == b"old"
    wait(lambda: str(state.parent / "rules.py") in (state / "workers/modules.json").read_text())
    Path("rules.py").write_text("VALUE = b'newer'")
    assert [call(), call()] == [b"newer"] * 2
    assert len(list_started_nodes(state)) == 2


def test_exiting_parent_hands_over_and_its_fork_keeps_the_node_running(state: Path) -> None:
    program = """
import os, sys, heroctl_core
from tests.harness.polling import wait
cp = heroctl_core.connect(data_dir="state")
cp.task("yearly", "0 0 1 1 *")(lambda: None)
wait(cp.locks.list)
if os.fork() == 0:
    sys.stdin.read()
"""
    command = [sys.executable, "-c", program]
    env = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=env) as parent:
        assert parent.wait() == 0
        os.kill(list_started_nodes(state)[0], signal.SIGKILL)
        with Client(f"unix:{state}/heroctl.sock").within(60) as client:
            assert client.locks.list() == []
        wait(lambda: len(list_started_nodes(state)) == 2)


def test_running_node_is_used_as_it_is(state: Path) -> None:
    with ControlPlane.open(data_dir=state, socket=True) as node, connect(data_dir=state) as client:
        client.settings.put("a", 1)
        assert node.settings.get("a").value == 1
    assert not (state / "workers").exists()


def test_directory_in_use_without_a_socket_is_busy(state: Path) -> None:
    with ControlPlane.open(data_dir=state), pytest.raises(Busy, match="is in use by"):
        connect(data_dir=state)


def test_extension_module_must_not_connect(state: Path) -> None:
    program = EXTENSION % "" + "import heroctl_core, sys\n"
    program += "if 'pytest' not in sys.modules: heroctl_core.connect(data_dir='state')"
    Path("own_tables.py").write_text(program)
    with pytest.raises(UsageError, match="calls connect"):
        connect(data_dir=state, extensions=["own_tables:MARK"])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"data_dir": None}, "needs a configuration or data_dir"),
        ({"data_dir": "."}, "is not a HeroCtl data directory"),
        ({"data_dir": None, "config": Config()}, "the path of a configuration file"),
        ({"listen": "127.0.0.1:1"}, "need key_file"),
        ({"listen": "nowhere", "key_file": "key"}, "nowhere"),
        ({"wait_s": "long"}, "not a number of seconds"),
        ({"extensions": "tables:A"}, "must be a list"),
        ({"extensions": [object()]}, 'form "module:attribute"'),
        ({"extensions": ["__main__:A"]}, 'form "module:attribute"'),
        ({"extensions": ["missing:A"]}, "No module named 'missing'"),
        ({"extensions": ["os:sep"]}, "is a str, not an Extension"),
    ],
)
def test_invalid_call_creates_nothing(state: Path, arguments: dict[str, Any], message: str) -> None:
    Path("file").touch()
    with pytest.raises((UsageError, ConfigError), match=message):
        connect(**{"data_dir": state, **arguments})
    assert os.listdir() == ["file"]


def test_key_given_instead_of_its_path_is_not_stored(state: Path) -> None:
    with pytest.raises(NoKey, match="no such file"):
        connect(data_dir=state, key_file="K" * 43 + "=")
    assert os.listdir() == []


def test_directory_that_others_can_change_is_refused(state: Path) -> None:
    (state / "workers").mkdir(parents=True)
    (state / "workers").chmod(0o777)
    with pytest.raises(UsageError, match="can be changed by another user"):
        connect(data_dir=state)


def test_connect_takes_the_arguments_of_open() -> None:
    names = list(inspect.signature(connect).parameters)
    arguments = inspect.signature(ControlPlane.open).parameters
    assert names == [name for name in arguments if not name.startswith("_")]


@pytest.mark.parametrize(
    ("unused_s", "since_signal_s", "exits"),
    [
        (0, None, False),
        (29, None, False),
        (30, None, True),
        (0, 9, False),
        (0, 10, True),
        (1, 0, True),
    ],
)
def test_node_exits_when_unused_or_signaled(
    unused_s: float, since_signal_s: float | None, exits: bool
) -> None:
    assert (decide_exit(unused_s, since_signal_s) is not None) is exits
