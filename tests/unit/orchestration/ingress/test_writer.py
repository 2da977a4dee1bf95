"""What the ingress writer keeps and drops. tests/system runs its files on real proxies."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane, Damaged, HeroctlError
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.ingress.formats import Listeners, build_sites
from heroctl_core.orchestration.ingress.table import RoutingTable
from heroctl_core.orchestration.ingress.writer import IngressWriter
from heroctl_core.state.commands import PutNodeState
from heroctl_core.values.jobs.allocation import KEEP
from tests.harness.node_kinds import open_node, real_node_only
from tests.harness.samples.ingress_rows import (
    VERSION,
    put_allocation,
    put_claim,
    put_report,
    put_route,
)


class Setup:
    """A node, and a writer that is restarted for each update, so that it relies on its disk."""

    def __init__(self, cp: ControlPlane, client: Client, directory: Path) -> None:
        self.cp = cp
        self.client = client
        self.directory = directory
        self.file = directory / "routes.conf"
        self.listeners = Listeners("127.0.0.1", *find_free_ports(2))

    def open_writer(self) -> IngressWriter:
        return IngressWriter(self.client, "nginx", self.file, self.listeners)

    def update(self) -> dict[str, list[str]]:
        """Return the upstreams of each host and path."""
        self.open_writer().update()
        saved = json.loads((self.directory / "routes.conf.json").read_text())
        sites, _ = build_sites(RoutingTable.from_json(saved))
        return {site.host + path: list(pool) for site in sites for path, pool in site.paths}

    def restore(self) -> None:
        cluster = self.cp.config.cluster.name
        self.cp.snapshot.restore(self.directory / "snapshot", confirm_cluster=cluster)


@pytest.fixture
def setup(node_kind: str, tmp_path: Path) -> Iterator[Setup]:
    with (
        open_node(node_kind, tmp_path) as cp,
        Client(f"unix:{cp.config.socket_path()}") as client,
    ):
        put_route(cp, "shop", "web", "shop.test")
        put_report(cp, "n1", "127.0.0.1", web=3001)
        cp.snapshot.save(tmp_path / "snapshot")
        yield Setup(cp, client, tmp_path)


@real_node_only
def test_restore_changes_no_route_or_address(setup: Setup) -> None:
    cp = setup.cp
    put_route(cp, "shop", "web", "shop.test", "/v2")
    put_route(cp, "blog", "blog", "blog.test")
    cp.nodes.put("n1", address="127.0.0.3")
    put_report(cp, "n1", "127.0.0.3", web=3002)
    put_report(cp, "n2", "::1", web=3003, blog=3004)
    expected = {"shop.test/v2": ["127.0.0.3:3002", "[::1]:3003"], "blog.test": ["[::1]:3004"]}
    assert setup.update() == expected
    for _ in range(2):
        setup.restore()
        assert setup.update() == setup.update() == expected

    put_claim(cp, "n1", "127.0.0.1", web=3005)
    put_route(cp, "shop", "web", "shop.test", "/v3")
    put_route(cp, "journal", "web", "blog.test")
    pool = ["127.0.0.3:3005", "[::1]:3003"]
    assert setup.update() == {"shop.test/v3": pool, "blog.test": pool}
    cp.ingress.delete("journal")
    cp.nodes.delete("n1")
    assert setup.update() == {"shop.test/v3": ["[::1]:3003"]}


@real_node_only
def test_restore_between_two_reads_removes_nothing(
    setup: Setup, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_route(setup.cp, "blog", "web", "blog.test")
    expected = setup.update()
    with monkeypatch.context() as patch, pytest.raises(HeroctlError, match="was restored"):
        patch.setattr(setup.client.nodes, "list", lambda: setup.restore() or [])
        setup.update()
    assert setup.update() == expected


@real_node_only
def test_new_writer_ignores_restored_reports_and_follows_deletions(setup: Setup) -> None:
    setup.restore()
    assert setup.update() == {"shop.test": []}
    setup.cp.ingress.delete("shop")
    assert setup.update() == {}


@real_node_only
def test_report_attracts_no_traffic_of_a_job_that_is_placed_elsewhere(
    setup: Setup, caplog: pytest.LogCaptureFixture
) -> None:
    cp = setup.cp
    expected = {"shop.test": ["127.0.0.1:3001"], "blog.test": []}
    put_route(cp, "blog", "blog", "blog.test")
    put_claim(cp, "n2", "127.0.0.2", web=3002, blog=3003)
    assert setup.update() == expected
    assert "job blog gets no traffic" in caplog.text and "job web" not in caplog.text
    setup.restore()
    put_claim(cp, "n2", "127.0.0.2", web=3002, blog=3003)
    assert setup.update() == expected
    for assignment in (KEEP, None):  # The scheduler lists every machine that reports the job.
        put_allocation(cp, "web", {"n1": assignment, "n2": assignment})
        assert setup.update() == expected
    put_allocation(cp, "web", {"n2": VERSION.digest})
    assert setup.update()["shop.test"] == ["127.0.0.2:3002"]


@real_node_only
def test_new_writer_trusts_reports_after_a_restore_until_the_job_is_placed(setup: Setup) -> None:
    setup.restore()
    for number in (2, 3):
        put_claim(setup.cp, f"n{number}", f"127.0.0.{number}", web=3000)
    assert setup.update() == {"shop.test": ["127.0.0.2:3000", "127.0.0.3:3000"]}
    put_allocation(setup.cp, "web", {"n2": KEEP, "n3": None})
    assert setup.update() == {"shop.test": ["127.0.0.2:3000"]}


def test_lost_machine_is_used_only_if_no_other_serves_the_job(setup: Setup) -> None:
    put_report(setup.cp, "n2", "127.0.0.2", web=3002)
    setup.cp.submit(PutNodeState("n1", "lost")).result()
    assert setup.update() == {"shop.test": ["127.0.0.2:3002"]}
    put_report(setup.cp, "n2", "127.0.0.2")
    assert setup.update() == {"shop.test": ["127.0.0.1:3001"]}
    put_report(setup.cp, "n1", "127.0.0.1")
    assert setup.update() == {"shop.test": []}


def test_only_registered_addresses_and_numeric_ports_are_used(
    setup: Setup, caplog: pytest.LogCaptureFixture
) -> None:
    for number, address in enumerate(["localhost", "127.0.0.1:22", "a; }", "::1%a;}"], 2):
        put_report(setup.cp, f"n{number}", address, web=3000 + number)
    status = setup.cp.nodes.get("n1").status or {}
    status["jobs"]["web"]["endpoints"] = [[8080, "127.0.0.9:80"], [8080, 0], [9090, 3009]]
    setup.cp.nodes.put_status("n1", status)
    assert setup.update() == {"shop.test": ["127.0.0.1:3002"]}
    assert "the address of node n4 is not an IP address" in caplog.text


@real_node_only
def test_reload_runs_after_a_change_and_until_it_succeeds(setup: Setup) -> None:
    put_route(setup.cp, "shop", "web", "shop.test", tls=True)  # Caddy then has no marker.
    runs = setup.directory / "runs"
    ready = setup.directory / "ready"
    reload = ("sh", "-c", f"echo >> {runs}; cat {ready}")
    writer = IngressWriter(setup.client, "caddy", setup.file, setup.listeners, reload)
    with pytest.raises(HeroctlError, match=r"exited with code 1: .*No such file"):
        writer.update()
    ready.touch()
    runs.unlink()
    writer.update()
    put_report(setup.cp, "n1", "127.0.0.1", web=3001, unrouted=3002)
    writer.update()
    assert runs.read_text() == "\n"


def test_only_new_wildcard_certificates_need_the_option(setup: Setup) -> None:
    def update(*, wildcard_tls: bool = False) -> list[str]:
        writer = IngressWriter(
            setup.client, "caddy", setup.file, setup.listeners, wildcard_tls=wildcard_tls
        )
        return list(writer.update().routes)

    put_route(setup.cp, "old", "web", "*.old.test", tls=True)
    assert update() == update() == ["old"]
    saved = setup.directory / "routes.conf.json"  # Make it the file of release 0.6.0.
    saved.write_text(json.dumps(RoutingTable.from_json(json.loads(saved.read_text())).to_json()))
    put_route(setup.cp, "new", "web", "*.new.test", tls=True)
    put_route(setup.cp, "plain", "web", "*.plain.test")
    assert update() == update() == ["new"]
    assert "*.old.test" in setup.file.read_text() and "*.new.test" not in setup.file.read_text()
    assert update(wildcard_tls=True) == update() == []


@pytest.mark.parametrize(
    ("good", "bad"), [('"shop.test"', "1"), ("127.0.0.1", "a; b"), (", 3001", "")]
)
def test_table_with_a_damaged_field_is_refused(setup: Setup, good: str, bad: str) -> None:
    setup.update()
    table = setup.directory / "routes.conf.json"
    table.write_text(table.read_text().replace(good, bad))
    with pytest.raises(Damaged, match="not a saved routing table"):
        setup.open_writer()


def test_damaged_table_is_refused(setup: Setup) -> None:
    (setup.directory / "routes.conf.json").write_text('{"routes": {"a": 1}}')
    with pytest.raises(Damaged, match="not a saved routing table"):
        setup.open_writer()
