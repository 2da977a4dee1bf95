"""The commands that the console prints, run in a terminal that would reach another cluster."""

from __future__ import annotations

import json
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import click
import pytest
from playwright.sync_api import Browser, Page, expect

from heroctl_cli.backups.states import ignore_foreign_node
from heroctl_cli.cluster import connection
from heroctl_cli.local.this_machine import resolve_local_machine
from heroctl_cli.main import heroctl, run
from heroctl_core import ControlPlane
from heroctl_core.errors import Unreachable
from tests.harness.browser import find_accessibility_problems, open_page
from tests.harness.cli.subprocesses import make_environment
from tests.harness.console_pages import log_in, run_console, visit
from tests.harness.samples.extension_rows import TENANTS
from tests.harness.sites.shared_config_nodes import SharedConfigNode

pytestmark = pytest.mark.system

CONFIRMED = ("--yes", "--confirm-cluster", "prod")


@dataclass(frozen=True)
class Site:
    """A running cluster of one node, with continuous backup."""

    node: SharedConfigNode
    plane: ControlPlane
    token_file: Path

    @property
    def addr(self) -> str:
        return f"http://{self.node.blocks['api']['listen']}"


@contextmanager
def _run_site(folder: Path) -> Iterator[Site]:
    node = SharedConfigNode(folder)
    backup = node.back_up_to("near", continuous={"every_s": 1})["backup"]
    node.write(backup=node.blocks["backup"] | backup)
    with ControlPlane.open(node.file, bootstrap=True, socket=True, extensions=[TENANTS]) as plane:
        site = Site(node, plane, folder / "token")
        site.token_file.touch(0o600)
        site.token_file.write_text(str(plane.acl.bootstrap().text))
        plane.backups.run()
        yield site


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with _run_site(tmp_path_factory.mktemp("site") / "n") as running:
        yield running


@pytest.fixture(scope="module")
def other(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Run another cluster of the same name."""
    with _run_site(tmp_path_factory.mktemp("other") / "n") as running:
        yield running


@contextmanager
def _open_console(browser: Browser, *options: str, **variables: str) -> Iterator[Page]:
    env = make_environment(DISPLAY="", WAYLAND_DISPLAY="", **variables)
    with run_console(*options, env=env) as link, open_page(browser, width=360) as page:
        log_in(page, link)
        yield page


@pytest.fixture(scope="module")
def page(browser: Browser, site: Site) -> Iterator[Page]:
    token_file = str(site.token_file)
    with _open_console(browser, "--addr", site.addr, HEROCTL_TOKEN_FILE=token_file) as console:
        yield console


@pytest.fixture(params=["alone", "beside_another_node"])
def terminal(
    request: pytest.FixtureRequest, page: Page, other: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Prepare a second terminal as the page says. It has no server.yaml or key of the cluster."""
    if request.param == "beside_another_node":
        monkeypatch.setenv("HEROCTL_CONFIG", str(other.node.file))
    visit(page, "/backups")
    for assignment in shlex.split(page.locator("#credentials code").inner_text())[1:]:
        monkeypatch.setenv(*assignment.split("=", 1))


def _find_command(page: Page, text: str) -> str:
    return page.locator(".cmd code", has_text=text).last.text_content() or ""


def _run(command: str, *more: str) -> None:
    for part in command.split(" && "):
        program, *words = shlex.split(part)
        assert (program, run([*words, *more])) == ("heroctl", 0), part


def _open_newest_undo_page(page: Page) -> None:
    visit(page, "/audit")
    page.locator("main a[href^='/audit/']").first.click()
    expect(page.locator("h1")).to_contain_text("Undo revision")


@pytest.mark.usefixtures("terminal")
def test_undo_commands(page: Page, site: Site) -> None:
    settings = site.plane.settings
    settings.put("-rate", 1)
    settings.put("-rate", 2)
    _open_newest_undo_page(page)
    _run(_find_command(page, "revert"))
    assert settings.get("-rate").value == 1

    settings.delete("-rate")
    _open_newest_undo_page(page)
    _run(_find_command(page, "restore-object"))
    assert settings.get("-rate").value == 1

    tenants = TENANTS.bind(site.plane)
    tenants.call({"a": 1, "b heroctl status": 2})
    tenants.call({"a": None, "b heroctl status": 3})
    _open_newest_undo_page(page)
    expect(page.locator(".cmd")).to_have_count(1)
    expect(page.locator("main h2")).to_have_text("2 rows of ext-tenants")
    _run(_find_command(page, "restore-object"))
    assert [tenants.get("a"), tenants.get("b heroctl status")] == [1, 2]


@pytest.mark.usefixtures("terminal")
def test_restore_commands(page: Page, site: Site) -> None:
    site.plane.settings.put("state", "good")
    site.plane.backups.run()
    site.plane.settings.put("state", "bad")
    visit(page, "/backups")
    _run(_find_command(page, "--dry-run"))
    _run(_find_command(page, "--online"), *CONFIRMED)
    assert site.plane.settings.get("state").value == "good"


def test_backups_of_the_local_cluster_are_restored_elsewhere_only_by_its_id(
    site: Site, other: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HEROCTL_CONFIG", str(other.node.file))
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(site.token_file))
    command = f"heroctl snapshot restore --addr {site.addr} --online --latest --dry-run -o json"
    own_id, other_id = (each.plane.status().raft.cluster_id for each in (site, other))
    kit = shutil.copy(other.node.key_file, other.node.folder / "kit")
    for options, expected in (("prod", own_id), (f"{other_id} --key-file {kit}", other_id)):
        _run(f"{command} --confirm-cluster {options}")
        assert json.loads(capsys.readouterr().out)["archive_cluster_id"] == expected


@pytest.mark.parametrize(
    ("local_id", "confirmed", "is_local"),
    [
        ("another", "prod", False),
        ("prod0000", "prod", False),  # A name of hexadecimal digits can begin an id.
        ("12345678", "12345678", True),
        (None, "12345678", True),
        (None, "prod", False),
    ],
)
def test_only_an_id_confirms_the_local_backups(
    site: Site,
    other: Site,
    local_id: str | None,
    confirmed: str,
    monkeypatch: pytest.MonkeyPatch,
    *,
    is_local: bool,
) -> None:
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(site.token_file))
    monkeypatch.setattr("heroctl_core.node.offline.state.read_cluster_id", lambda _: local_id)
    machine = resolve_local_machine(None, config_file=other.node.file)
    assert machine.config is not None
    config = replace(machine.config, cluster=replace(machine.config.cluster, name="shop"))
    with click.Context(heroctl):
        chosen = ignore_foreign_node(replace(machine, config=config), site.addr, confirmed)
    assert (chosen.config is not None) is is_local


def test_local_backups_are_not_restored_into_a_cluster_that_was_unreachable(
    site: Site, other: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    other.plane.settings.put("foreign", 1)
    other.plane.backups.run()
    monkeypatch.setenv("HEROCTL_CONFIG", str(other.node.file))
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(site.token_file))
    connect = connection.connect

    def fail_once(*_: object, **__: object) -> None:
        monkeypatch.setattr(connection, "connect", connect)
        raise Unreachable("no node responded")

    monkeypatch.setattr(connection, "connect", fail_once)
    command = ["snapshot", "restore-object", "--addr", site.addr, "--latest", "setting/foreign"]
    assert run(command) == Unreachable.exit_code


def test_exported_state_of_the_local_cluster_is_compared_and_restored_elsewhere(
    site: Site, other: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other.plane.settings.put("exported", 1)
    other.plane.backups.run()
    monkeypatch.setenv("HEROCTL_CONFIG", str(other.node.file))
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(site.token_file))
    monkeypatch.chdir(tmp_path)
    _run("heroctl snapshot export state.tar.gz --latest")
    _run(f"heroctl snapshot restore-object --addr {site.addr} state.tar.gz setting/exported")
    assert site.plane.settings.get("exported").value == 1
    keys = f"--key-file {other.node.key_file} --key-file {site.node.key_file}"
    _run(f"heroctl snapshot diff --addr {site.addr} state.tar.gz live {keys}")


def test_setup_commands(
    page: Page, site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(site.token_file))
    monkeypatch.chdir(tmp_path)
    visit(page, "/overview")
    assert find_accessibility_problems(page) == []
    assert site.token_file.read_text() not in page.content()
    assert "--addr" not in _find_command(page, " join ")
    for name in ("KIT", "recovery-kit.txt"):
        shutil.copy(site.node.key_file, name)
    _run(_find_command(page, "key confirm"))
    visit(page, "/secrets")
    expect(page.locator("main")).to_contain_text(f"heroctl secret put --addr {site.addr} -f FILE")


@pytest.mark.long
@pytest.mark.parametrize("variable", ["HEROCTL_CONTEXT", "HEROCTL_CONFIG"])
def test_cluster_from_the_environment_is_named(
    browser: Browser,
    site: Site,
    other: Site,
    variable: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (tmp_path / "heroctl").mkdir()
    context = f"contexts: {{prod: {{addr: '{site.addr}', token_file: {site.token_file}}}}}"
    (tmp_path / "heroctl/config.yaml").write_text(context)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    value = "prod" if variable == "HEROCTL_CONTEXT" else str(site.node.file)
    site.plane.settings.put(variable, 1)
    site.plane.settings.put(variable, 2)
    with _open_console(browser, **{variable: value}) as page:
        _open_newest_undo_page(page)
        expect(page.locator("#credentials")).to_have_count(0)
        command = _find_command(page, "revert")
    monkeypatch.setenv("HEROCTL_ADDR", other.addr)
    _run(command)
    assert site.plane.settings.get(variable).value == 1
