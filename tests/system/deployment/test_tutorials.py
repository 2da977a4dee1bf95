"""The tutorials, typed into interactive shells. Only the installation and the ports differ."""

from __future__ import annotations

import os
import re
import shutil
import sys
import time

import pytest

from heroctl_core.base.local_ports import find_free_ports
from tests.harness.cli.interactive_shell import open_shell
from tests.harness.cli.subprocesses import make_environment
from tests.harness.paths import ROOT
from tests.harness.polling import wait

pytestmark = pytest.mark.system


def read_blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.DOTALL | re.MULTILINE)


def mask_numbers(text):
    return re.sub(r"\d[\d.]*", "N", re.sub(r"\x1b\[[\d;]*[a-zA-Z]", "", text))


def check_block(shell, block):
    """Type each command, which must succeed and print the lines that the page shows."""
    for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        command, *expected = step.splitlines()
        shell.type_line(command)
        if "--force-bootstrap" in command:
            shell.expect("to restore:")
            shell.type_line("dev")
        code, output = shell.wait_for_prompt()
        assert code == 0, output
        for line in expected:
            assert line == "..." or mask_numbers(line) in mask_numbers(output)


def wait_for_output(shell, command, text):
    wait(lambda: text in shell.run(command)[1])


def start_dev(shell, block):
    shell.type_line(block.splitlines()[-1].removeprefix("$ "))
    shell.expect("press Ctrl-C")


@pytest.mark.parametrize("name", ["zsh", pytest.param("bash", marks=pytest.mark.long)])
def test_getting_started(name, tmp_path):
    port = str(*find_free_ports(1))
    page = (ROOT / "docs/tutorials/getting-started.md").read_text().replace("8080", port)
    start, load, *backups, restore, resume, start_agents, deploy = read_blocks(page, "console")
    hello = shutil.copytree(ROOT / "examples", tmp_path / "examples") / "hello.yaml"
    hello.write_text(hello.read_text().replace("8080", port))
    (tmp_path / "venv").symlink_to(sys.prefix)
    env = make_environment(HOME=str(tmp_path), XDG_STATE_HOME="", no_proxy="*")
    with open_shell(name, tmp_path, env) as first, open_shell(name, tmp_path, env) as second:
        start_dev(first, start)
        apply, status = re.split(r"(?=\$ heroctl status)", load)
        check_block(second, apply)
        applied_s = time.time()
        wait(lambda: int(time.time()) > applied_s)  # The reader notes a time in whole seconds.
        wait_for_output(second, "heroctl status", "1 alert")
        check_block(second, "".join([status, *backups]))
        first.interrupt()
        check_block(second, restore)
        start_dev(first, start)
        check_block(second, resume)
        first.interrupt()
        check_block(first, start_agents.splitlines()[0])
        start_dev(first, start_agents)
        check_block(second, deploy)
        first.interrupt()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", ["zsh", "bash"])
def test_embedding(name, tmp_path):
    ports = iter(find_free_ports(3))
    page = (ROOT / "docs/tutorials/embedding.md").read_text()
    page = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda _: str(next(ports)), page)
    program, *changes = read_blocks(page, "python")
    blocks = iter(read_blocks(page, "console"))
    service = tmp_path / "service.py"
    service.write_text(program)
    env = make_environment(HOME=str(tmp_path), PATH=f"{sys.prefix}/bin:{os.defpath}")

    def replace_with_line():
        service.write_text(re.sub(r"(?m)^with .*\n", changes.pop(0), service.read_text()))

    def wait_for_task(shell, *directories):
        for directory in directories:
            wait_for_output(shell, f"HEROCTL_DATA_DIR={directory} heroctl task list", "greet")

    with open_shell(name, tmp_path, env) as first, open_shell(name, tmp_path, env) as second:
        first.type_line("python service.py")
        wait_for_task(second, "state")
        check_block(second, next(blocks))
        first.expect("Bonjour")
        first.interrupt()

        replace_with_line()
        check_block(second, next(blocks))
        wait_for_task(second, "state-0", "state-1", "state-2")
        check_block(second, next(blocks) + next(blocks))
        assert second.list_processes() == []

        replace_with_line()
        check_block(second, next(blocks))
        second.expect("ALERT")
        check_block(second, next(blocks) + next(blocks))
        second.expect("recovered the cluster", timeout_s=300)
        wait_for_output(second, "heroctl status", "3 of 3 connected")
        check_block(second, "".join(blocks))
        assert second.list_processes() == []
