"""When the writer believes that a proxy has loaded a file, and when it publishes its record."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import count, cycle
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core import HeroctlError
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration import IngressWriter, Listeners
from heroctl_core.orchestration.ingress import proxy as ingress_proxy
from heroctl_core.orchestration.ingress.formats import Site
from heroctl_core.orchestration.ingress.loader import MixedAnswers
from heroctl_core.orchestration.ingress.proxy import LocalProxy
from tests.harness.in_memory.memory_node import ServedNode, serve

SITES = [Site("shop.test", tls=False, paths=[("", [])])]
OLD = "0" * 16
Answer = Callable[..., None]


@pytest.fixture
def answer(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Answer:
    """Return a function that sets the marker's repeating answers. "new" is the file's digest."""
    ticks = count()
    clock = SimpleNamespace(monotonic=lambda: next(ticks) / 10, sleep=lambda _: None)
    monkeypatch.setattr(ingress_proxy, "time", clock)
    monkeypatch.setattr(ingress_proxy, "run_command", lambda *_, **__: None)

    def set_answers(*answers: str | None) -> None:
        remaining = cycle(answers)

        def probe(_proxy: LocalProxy) -> str | None:
            digest, *_ = re.findall(r'"([0-9a-f]{16})"', (tmp_path / "routes").read_text())
            return digest if (text := next(remaining)) == "new" else text

        monkeypatch.setattr(LocalProxy, "_probe", probe)

    return set_answers


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        yield node


def build_listeners() -> Listeners:
    return Listeners("127.0.0.1", *find_free_ports(2))


def open_proxy(directory: Path, *, is_registered: bool) -> LocalProxy:
    file = directory / "routes"
    return LocalProxy("nginx", file, build_listeners(), ["reload"], is_registered=is_registered)


@pytest.mark.parametrize("is_registered", [True, False])
def test_load_needs_twenty_consecutive_answers(
    answer: Answer, tmp_path: Path, is_registered: bool
) -> None:
    proxy = open_proxy(tmp_path, is_registered=is_registered)
    answer(OLD)
    with pytest.raises(HeroctlError, match="did not load the new file"):
        proxy.load(SITES)
    answer(OLD, *["new"] * 19)
    with pytest.raises(MixedAnswers):
        proxy.load(SITES)
    answer(OLD, *["new"] * 20)
    proxy.load(SITES)


def test_silent_marker_is_an_error_only_for_a_registered_proxy(
    answer: Answer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    answer(None)
    with pytest.raises(HeroctlError, match="does not serve the file"):
        open_proxy(tmp_path, is_registered=True).load(SITES)
    open_proxy(tmp_path, is_registered=False).load(SITES)
    assert "cannot confirm" in caplog.text


def test_record_follows_reports_without_feeding_itself(
    answer: Answer, served: ServedNode, tmp_path: Path
) -> None:
    node = served.node
    file = tmp_path / "routes"
    writer = IngressWriter(served.client(), "nginx", file, build_listeners(), name="edge")
    node.nodes.put("m1", address="127.0.0.1")
    answer("new")
    writer.update()
    inode = file.stat().st_ino
    report = node.nodes.put_status("m1", {"unrelated": 1})
    for _ in range(2):
        writer.update()
        assert node.settings.get("heroctl/proxies/edge").value["revision"] == report.revision
    assert (file.stat().st_ino, node.revision) == (inode, report.revision + 1)

    answer(None)
    node.nodes.put_status("m1", {"unrelated": 2})
    with pytest.raises(HeroctlError):
        writer.update()
    record = node.settings.get("heroctl/proxies/edge").value
    assert record["error"] and record["revision"] < node.nodes.get("m1").status_revision
