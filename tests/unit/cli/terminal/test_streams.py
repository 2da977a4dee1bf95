"""Tests for closed standard streams, closed pipes and locales other than UTF-8."""

from __future__ import annotations

import os
import pty
import socket
import subprocess
import sys
import time
from concurrent import futures
from pathlib import Path
from typing import Any

import pytest

from tests.harness.in_memory.memory_node import ServedNode

pytestmark = pytest.mark.process

HEROCTL = f"{sys.executable} -m heroctl_cli"


def shell(line: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a bash command line with pipefail."""
    found = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), **environment}
    words = ["bash", "-o", "pipefail", "-c", line.replace("heroctl ", f"{HEROCTL} ")]
    return subprocess.run(words, capture_output=True, text=True, check=False, env=found)


@pytest.fixture
def jobs(served: ServedNode, cli: Any, write: Any) -> None:
    """Create four jobs, one with a Japanese name."""
    text = "\n---\n".join(f"name: {name}\nspec: {{}}" for name in ("店", *map(str, range(3))))
    assert cli("job", "put", "-f", write("jobs.yaml", text.replace("name: ", "name: j"))).code == 0


@pytest.mark.parametrize(
    ("command", "code", "error"),
    [
        ("job delete j1", 2, "cannot ask for confirmation without a terminal: pass --yes"),
        ("job put -f -", 2, "stdin: contains no documents"),
        ("key id -", 8, "stdin"),
        ("snapshot verify -", 7, "stdin"),
        ("snapshot restore {folder}/none --yes", 2, "none: no such file"),
    ],
)
def test_closed_stdin_is_treated_as_empty(
    jobs: None, tmp_path: Path, command: str, code: int, error: str
) -> None:
    """Some service managers start programs this way."""
    done = shell(f"heroctl {command.format(folder=tmp_path)} <&-")
    assert (done.returncode, done.stdout) == (code, "") and error in done.stderr


def test_closed_stderr_does_not_corrupt_the_output_file(jobs: None, tmp_path: Path) -> None:
    """A file that reused descriptor 2 would receive every warning."""
    copy = tmp_path / "snap.tar.gz"
    done = shell(
        f"heroctl snapshot save --unencrypted {copy} 2>&-; heroctl snapshot inspect {copy}"
    )
    assert done.returncode == 0 and "jobs     4\n" in done.stdout


@pytest.mark.parametrize("command", ["--help", "job list", "job get j1", "config schema"])
def test_reader_exiting_early_is_not_an_error(jobs: None, command: str) -> None:
    done = shell(f"heroctl {command} | true")
    assert (done.returncode, done.stderr) == (0, "")


def test_watch_ends_when_its_reader_exits(jobs: None, cli: Any, write: Any) -> None:
    document = write("next.yaml", "name: next\nspec: {}\n")
    with futures.ThreadPoolExecutor() as pool:
        watch = pool.submit(shell, "heroctl job watch | head -1")
        deadline_s = time.monotonic() + 60
        while not watch.done() and time.monotonic() < deadline_s:
            cli("job", "put", "-f", document)
    assert watch.result().returncode == 0 and "job next" in watch.result().stdout


def test_failure_exit_code_survives_a_closed_pipe(jobs: None) -> None:
    assert shell("heroctl job get none | true").returncode == 6
    done = shell("heroctl snapshot save --unencrypted - | true")
    assert (done.returncode, done.stderr) == (1, "error: <stdout>: broken pipe\n")


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("acl bootstrap", 1),
        ("acl reset --yes", 1),
        ("acl token put operator --replace", 1),
        ("acl token put operator --replace -o json", 1),
        ("agent token m1", 1),
        ("apply --yes -f token.yaml", 1),
        ("apply --yes -f job.yaml", 0),
    ],
)
def test_token_that_no_one_reads_is_an_error(
    served: ServedNode, cli: Any, tmp_path: Path, command: str, code: int
) -> None:
    if "bootstrap" not in command:
        assert cli("acl", "bootstrap").code == 0
    (tmp_path / "token.yaml").write_text("kind: token\nname: ci\npolicies: [operator]\n")
    (tmp_path / "job.yaml").write_text("kind: job\nname: web\nspec: {}\n")
    done = shell(f"cd {tmp_path}; exec > >(true); wait $!; heroctl {command}")
    assert (done.returncode, "the new token may be lost" in done.stderr) == (code, bool(code))


def test_apply_prints_nothing_after_the_write_with_the_token(
    served: ServedNode, cli: Any, tmp_path: Path
) -> None:
    """A reader such as `head -1` exits after the token, so a further write could fail."""
    assert cli("acl", "bootstrap").code == 0
    document = tmp_path / "token.yaml"
    document.write_text("kind: token\nname: ci\npolicies: [operator]\n")
    reader, writer = socket.socketpair(type=socket.SOCK_DGRAM)  # Each write stays a message.
    with reader, writer:
        command = [*HEROCTL.split(), "apply", "--yes", "-f", document]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        subprocess.run(command, stdout=writer, env=environment, check=True)
        token, *summary = reader.recv(4096).decode().splitlines()
    assert token.startswith("token ci: ") and summary == ["created: 1 token"]


def test_full_disk_is_reported_once_with_its_exit_code() -> None:
    done = shell("heroctl version >/dev/full")
    assert (done.returncode, done.stderr) == (1, "error: no space left on device\n")


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
def test_pipe_gets_utf8_in_any_locale(jobs: None, form: str) -> None:
    done = shell(f"heroctl job list -o {form}", PYTHONIOENCODING="latin-1", PYTHONUTF8="0")
    assert done.returncode == 0 and "j店" in done.stdout


def test_terminal_escapes_characters_it_cannot_encode(jobs: None) -> None:
    ours, theirs = pty.openpty()
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    done = subprocess.run(
        [*HEROCTL.split(), "job", "list"],
        stdout=theirs, stderr=subprocess.PIPE, check=False,
        env={**environment, "PYTHONIOENCODING": "latin-1"},
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, b"")
    assert rb"j\u5e97" in os.read(ours, 10_000)
