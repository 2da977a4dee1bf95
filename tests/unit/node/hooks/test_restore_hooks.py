"""The retries of `after_restore`."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from heroctl_core import Extension
from heroctl_core.node.hooks import restore_hooks
from heroctl_core.node.hooks.restore_hooks import RestoreHooks


class Service:
    """A service whose hook fails a given number of times, on a clock that the test sets."""

    def __init__(self, directory):
        self.directory = directory
        self.now_s = 100.0
        self.failures = 0
        self.calls_s = []

    def after_restore(self):
        self.calls_s.append(self.now_s - 100)
        if len(self.calls_s) <= self.failures:
            raise OSError("postgres://app:hunter2secret@db is locked")

    def start(self, **options):
        extension = Extension("shop", lambda *_: {}, after_restore=self.after_restore)
        return RestoreHooks(self.directory, "node", [extension], **options)

    def poll(self, hooks, seconds):
        for _ in range(seconds):
            hooks.call_due(7)
            self.now_s += 1


@pytest.fixture
def service(tmp_path, monkeypatch):
    (tmp_path / "hooks").mkdir()
    service = Service(tmp_path)
    monkeypatch.setattr(restore_hooks, "time", SimpleNamespace(monotonic=lambda: service.now_s))
    return service


def test_failed_hook_is_pending_and_reported_until_it_succeeds(service):
    service.failures = 2
    hooks = service.start()
    assert hooks.is_pending("shop", 7, 0) and not hooks.is_pending("shop", 0, 0)
    service.poll(hooks, 2)
    assert hooks.is_pending("shop", 7, 0)
    cause = hooks.list_failures()["shop"]
    assert "after_restore failed" in cause and "is locked" in cause and "hunter2" not in cause
    service.poll(hooks, 100)
    assert service.calls_s == [0, 1, 3]
    assert not hooks.is_pending("shop", 7, 0) and not hooks.list_failures()
    assert not service.start().is_pending("shop", 7, 0)


def test_hook_is_retried_six_times_and_again_at_the_next_start(service):
    service.failures = 100
    hooks = service.start()
    service.poll(hooks, 500)
    assert service.calls_s == [0, 1, 3, 7, 15, 31, 63]
    assert hooks.list_failures() and not hooks.is_pending("shop", 7, 0)
    assert hooks.is_pending("shop", 8, 0) and service.start().is_pending("shop", 7, 0)


def test_node_process_of_connect_only_logs_a_failure(service, caplog):
    service.failures = 100
    hooks = service.start(only_logs_failures=True)
    service.poll(hooks, 100)
    assert service.calls_s == [0] and "after_restore hook of extension shop" in caplog.text
    assert not hooks.list_failures() and not hooks.is_pending("shop", 7, 0)
