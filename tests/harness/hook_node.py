"""A single node with `SnapshotHooks`, in a working directory that has a file called `key`."""

from __future__ import annotations

import io
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Client, ControlPlane, Extension, HeroctlError, restore
from heroctl_core.errors import PartialCopy
from heroctl_core.node.hooks.service_data import ServiceData
from tests.harness.forked import run_command
from tests.harness.polling import DEADLINE_S
from tests.harness.shop import Shop

CONFIRM = ("--yes", "--confirm-cluster", "heroctl")


def open_node(hooks: Extension, data_dir: str = "state", **options: Any) -> ControlPlane:
    return ControlPlane.open(data_dir=data_dir, key_file="key", extensions=[hooks], **options)


def allow_slow_loads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a short `wait_s` from also limiting the load that follows the quorum."""
    wait_for_load = ServiceData._wait
    monkeypatch.setattr(
        ServiceData, "_wait", lambda data, condition, _: wait_for_load(data, condition, DEADLINE_S)
    )


def heroctl(*words: Any, code: int = 0) -> str:
    """Run a command on that node, and return its output on one line."""
    done = run_command(*words, env=os.environ | {"HEROCTL_DATA_DIR": "state"})
    assert done.returncode == code, done.stderr
    return " ".join((done.stdout + done.stderr).split())


def read_orders(archive: str | Path) -> str:
    """Return what a new machine has when `open` returns."""
    name = os.urandom(8).hex()
    restore(archive, data_dir=name, key_file="key", confirm_cluster="heroctl")
    shop = Shop(f"{name}.db")
    with open_node(shop.hooks, name):
        return shop.orders


def save_partly(cp: ControlPlane | Client, target: str | None = None) -> str:
    """Save a snapshot whose hook must fail, and return the error's message."""
    with pytest.raises(PartialCopy) as raised:
        cp.snapshot.save(target or io.BytesIO())
    return raised.value.message


def follow(error: HeroctlError | str, verb: str) -> None:
    """Run the command that an error prints after "to load" or "to keep"."""
    command = re.search(rf"to {verb} [^`]*`([^`]+)`", f"{error} {getattr(error, 'hint', '')}")
    assert command, error
    subprocess.run(["sh", "-c", command[1]], check=True)


def list_logged(caplog: pytest.LogCaptureFixture, level: int) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno == level]
