"""`before_save` never runs too early, and a hook that fails or hangs is reported."""

from __future__ import annotations

import io
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, Extension
from heroctl_core.errors import PartialCopy
from heroctl_core.node.hooks import calls, restore_hooks, save_hooks
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.shop import list_alerts


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr(save_hooks, "SETTLE_S", 0.05)


def open_node(data_dir="state", *, options=None, **hooks):
    extension = Extension("shop", lambda _rows, data, _stamp: {"row": data}, **hooks)
    return ControlPlane.open(
        data_dir=data_dir, key_file="key", extensions=[extension], **(options or {})
    )


def test_backup_after_a_restore_does_not_overwrite_the_restored_row():
    data = [b"good"]
    may_load = threading.Event()

    def load():
        may_load.wait(DEADLINE_S)
        data[0] = cp.extensions["shop"].get("row")

    with open_node(
        options={"backup": "backups"},
        before_save=lambda: cp.extensions["shop"].call(data[0]),
        after_restore=load,
    ) as cp:
        try:
            wait(cp.backups.archives)  # Its `before_save` must not overlap with the restore.
            assert cp.snapshot.save("good.tar.gz").warning is None
            data[0] = b"bad"
            cp.snapshot.restore("good.tar.gz", confirm_cluster="heroctl")
            with pytest.raises(PartialCopy, match="after_restore has not succeeded"):
                cp.backups.run()
            with pytest.raises(PartialCopy, match="after_restore has not succeeded"):
                cp.snapshot.save(io.BytesIO())
            assert list_alerts(cp) == []
        finally:
            may_load.set()
        wait(lambda: cp.snapshot.save(io.BytesIO()).warning is None)
        assert data == [b"good"] and cp.extensions["shop"].get("row") == b"good"


def test_first_snapshot_of_a_recovering_node_does_not_call_before_save():
    opened = []
    options = {"backup": "backups", "recover": True, "wait_s": DEADLINE_S}
    with open_node(options=options, before_save=lambda: opened.append(cp)) as cp:
        assert list(Path("backups").rglob("*.tar.gz*")) and opened == []
        assert list_alerts(cp) == []
        cp.backups.run()
        assert opened == [cp]


def test_failing_after_restore_raises_an_alert_until_a_retry_succeeds(monkeypatch):
    monkeypatch.setattr(restore_hooks, "_RETRY_DELAYS_S", (0.01,) * 100_000)
    is_repaired = threading.Event()

    def load():
        if not is_repaired.is_set():
            raise OSError("database is locked")

    with open_node(after_restore=load) as cp:
        cp.snapshot.save("good.tar.gz")
        cp.snapshot.restore("good.tar.gz", confirm_cluster="heroctl")
        (alert,) = wait(lambda: list_alerts(cp))
        assert (alert.name, alert.subject) == ("backup_failed", f"{cp.config.node.name}/shop")
        assert "database is locked" in alert.text and cp.status().is_ready
        is_repaired.set()
        wait(lambda: not list_alerts(cp))


@pytest.mark.parametrize("hook", ["before_save", "after_save", "after_restore", "on_mode_change"])
def test_hanging_hook_raises_an_alert_that_names_it(hook, monkeypatch):
    monkeypatch.setattr(calls, "HANG_S", 0.05)
    # The last `before_save`, which `close` calls, must wait for `after_restore`.
    monkeypatch.setattr(save_hooks, "SETTLE_S", DEADLINE_S)
    may_return = threading.Event()
    is_hanging = threading.Event()

    def hang(*_):
        is_hanging.set()
        may_return.wait(DEADLINE_S)

    hooks = {"after_restore": lambda: None, hook: hang}

    def save_and_restore():
        if hook == "on_mode_change":  # It raises the alert only if it delays `after_restore`.
            wait(is_hanging.is_set)
        cp.snapshot.save("good.tar.gz")
        cp.snapshot.restore("good.tar.gz", confirm_cluster="heroctl")

    with open_node(**hooks) as cp, ThreadPoolExecutor() as pool:
        try:
            work = pool.submit(save_and_restore)
            wait(lambda: any(f"{hook} has not returned" in each.text for each in list_alerts(cp)))
        finally:
            may_return.set()
        work.result()
        wait(lambda: not list_alerts(cp))


def test_blocking_on_mode_change_is_no_problem_without_a_restore(monkeypatch):
    monkeypatch.setattr(calls, "HANG_S", 0)
    is_blocking, may_return = threading.Event(), threading.Event()

    def block(_mode):
        is_blocking.set()
        may_return.wait(DEADLINE_S)

    with open_node(after_restore=lambda: None, on_mode_change=block) as cp:
        try:
            assert is_blocking.wait(DEADLINE_S)
            assert cp._wiring.hooks.list_problems() == {}
        finally:
            may_return.set()
