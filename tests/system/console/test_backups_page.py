"""The Backups page: a backup to a real S3 server and its recovery, and a long list of backups."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from heroctl_cli.console import web
from heroctl_cli.main import run
from heroctl_core import Client, ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.load import load_socket_path
from tests.harness.browser import find_accessibility_problems, open_page
from tests.harness.cli.terminal import answer_on_terminal
from tests.harness.console_pages import log_in, visit
from tests.harness.in_memory.memory_node import serve
from tests.harness.polling import wait
from tests.harness.samples.backup_history import seed_backups
from tests.harness.servers.minio_server import Minio, run_minio
from tests.harness.servers.s3_server import make_storage_settings
from tests.harness.sites.shared_config_nodes import SharedConfigNode

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Minio]:
    with run_minio(tmp_path_factory.mktemp("minio")) as server:
        yield server


@contextmanager
def _open_backups(browser: Browser, socket: Path) -> Iterator[Page]:
    with (
        web.serve_console(lambda: Client(f"unix:{socket}", fail_fast=True)) as link,
        open_page(browser) as page,
    ):
        page.clock.install()
        log_in(page, link)
        visit(page, "/backups")
        yield page


@contextmanager
def _run_node(node: SharedConfigNode, minio: Minio, prefix: str) -> Iterator[ControlPlane]:
    """Run a node that has made one backup to an offsite bucket."""
    far = {"type": "s3", "name": "far", "prefix": prefix, "offsite": True}
    storage = [far | make_storage_settings(minio.server)]
    with node.open() as plane:
        plane.shared_config.share({"backup": {"enabled": True, "storage": storage}})
        wait(plane.backups.run)
        yield plane


def _click(page: Page, name: str) -> None:
    with page.expect_navigation():
        page.get_by_role("button" if " page" not in name else "link", name=name).click()


def _wait_for_text(page: Page, locator: Locator, text: str) -> None:
    """Let the open page refresh itself until `locator` has `text`."""

    def is_shown() -> bool:
        page.clock.run_for(1000)
        return text in " ".join(locator.all_inner_texts())

    wait(is_shown, 60, every_s=0.05)


def _get_line(page: Page, name: str) -> Locator:
    return page.locator("#activity p", has_text=name)


def test_backup_reaches_the_bucket_and_the_printed_command_recovers_it(
    browser: Browser, minio: Minio, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = SharedConfigNode(tmp_path / "old")
    with (
        _run_node(node, minio, "recovered/") as plane,
        _open_backups(browser, load_socket_path(node.file)) as page,
    ):
        plane.settings.put("rate", 7)
        plane.secrets.put("db", b"s3cret")
        with minio.pause():
            _click(page, "Back up now")
            expect(_get_line(page, "Last backup")).to_contain_text("Running")
        _wait_for_text(page, _get_line(page, "Last backup"), "done")
        page.reload()
        expect(page.locator(".matrix thead")).to_contain_text("far, offsite")
        expect(page.locator(".matrix tbody tr").first.locator(".state")).to_have_text(["ok"] * 2)
        newest = page.locator("input[name=of]").first.get_attribute("value")
        minio.client().head_object(Bucket=minio.server.bucket, Key=f"recovered/{newest}")
        assert minio.server.secret_access_key not in page.content()
        command = page.locator(".cmd code", has_text="heroctl recover").text_content() or ""
    key = node.key_file.read_text()
    shutil.rmtree(node.folder)

    config_file = tmp_path / "new" / "server.yaml"
    config_file.parent.mkdir()
    monkeypatch.setenv("HEROCTL_CONFIG", str(config_file))
    answers = {
        "recovery kit: ": key,
        "access key ID: ": minio.server.access_key_id,
        "secret access key: ": minio.server.secret_access_key,
        "[y/N]": "y",
        "to restore:": "prod",
    }
    address = f"127.0.0.1:{find_free_ports(2)[1]}"  # A test must not take the default ports.
    answer_on_terminal([*shlex.split(command)[1:], "--address", address], answers)
    with ControlPlane.open(config_file) as recovered:
        assert recovered.settings.get("rate").value == 7
        assert recovered.secrets.get("db").value == b"s3cret"


def test_printed_command_recovers_an_embedded_node(browser: Browser, tmp_path: Path) -> None:
    data_dir = tmp_path / "my data"
    key_file = tmp_path / "cluster.key"
    assert run(["key", "generate", str(key_file)]) == 0
    (tmp_path / "backups").mkdir()
    options = {"key_file": key_file, "backup": str(tmp_path / "backups")}
    with ControlPlane.open(data_dir=data_dir, socket=True, **options) as plane:
        plane.settings.put("rate", 7)
        plane.backups.run()
        with _open_backups(browser, data_dir / "heroctl.sock") as page:
            command = page.locator(".cmd code", has_text="heroctl recover").text_content() or ""
    shutil.rmtree(data_dir)

    answers = {"recovery kit: ": key_file.read_text(), "[y/N]": "y", "to restore:": "heroctl"}
    answer_on_terminal(shlex.split(command)[1:], answers)
    with ControlPlane.open(data_dir=data_dir, **options) as recovered:
        assert recovered.settings.get("rate").value == 7


def test_results_of_backups_and_restore_tests_agree_with_the_command_line(
    browser: Browser, minio: Minio, tmp_path: Path
) -> None:
    node = SharedConfigNode(tmp_path / "node")
    spool = node.data_dir / "spool"
    with (
        _run_node(node, minio, "results/") as plane,
        _open_backups(browser, load_socket_path(node.file)) as page,
    ):
        backup = _get_line(page, "Last backup")
        test = _get_line(page, "Last restore test")
        with minio.pause():
            _click(page, "Test a restore")
            expect(test).to_contain_text("Running")
        _wait_for_text(page, test, "passed")

        shutil.rmtree(spool)
        spool.touch()  # Permissions would not stop root.
        _click(page, "Back up now")
        _wait_for_text(page, backup, "failed")
        expect(backup).to_contain_text(str(plane.backups.status().last_run_error))
        expect(page.locator("main")).not_to_contain_text("Every backup has a verified copy")
        assert node.run("backup", "status") == 1

        _click(page, "Test a restore")
        _wait_for_text(page, test, "inconclusive")
        expect(test).to_contain_text(str(plane.backups.status().last_test_error))
        assert node.run("backup", "test") == 12
        page.set_viewport_size({"width": 360, "height": 900})
        assert find_accessibility_problems(page) == []

        spool.unlink()
        spool.mkdir(0o700)
        plane.backups.run()
        _wait_for_text(page, backup, "done")


def test_many_backups_are_paged_and_the_choice_stays(browser: Browser, tmp_path: Path) -> None:
    with serve(tmp_path) as served:
        names = seed_backups(served.node, days=30)
        with _open_backups(browser, served.socket) as page:
            rows = page.locator("input[name=of]")
            position = page.locator(".pages > span").first

            def check_page(first: int, last: int, chosen: str) -> None:
                expect(position).to_have_text(f"{first}–{last} of {len(names)}")
                shown = [row.get_attribute("value") for row in rows.all()]
                assert shown == names[first - 1 : last]
                expect(page.locator("a[rel=prev]")).to_have_count(int(first > 1))
                expect(page.locator("a[rel=next]")).to_have_count(int(last < len(names)))
                expect(page.locator(".cmd code").first).to_contain_text(chosen)
                checked = page.locator("input[name=of]:checked").all()
                assert [row.get_attribute("value") for row in checked] == [
                    name for name in shown if name == chosen
                ]

            check_page(1, 14, names[0])
            rows.nth(3).check()
            _click(page, "Next page")
            check_page(15, 28, names[3])
            _click(page, "Next page")
            check_page(29, 30, names[3])
            rows.nth(1).check()
            _click(page, "Previous page")
            check_page(15, 28, names[29])
            page.go_back()
            check_page(29, 30, names[29])

            # Retention deletes the last page, and the chosen backup with it.
            for name in (names.pop(), names.pop()):
                served.node.backups._change_archive(name, lambda _: None)
            _wait_for_text(page, position, "1–14 of 28")
            expect(page.locator(".stay")).to_contain_text("Choose another one")
            expect(page.locator(".cmd")).to_have_count(0)
            rows.nth(2).check()
            _click(page, "Next page")
            check_page(15, 28, names[2])
