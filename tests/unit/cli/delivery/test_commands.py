"""Tests for `exec`, `template`, `setting export` and `setting get --value`."""

from __future__ import annotations

import io
import json
import os
import signal
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from dotenv import dotenv_values

from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import wait

HEROCTL = [sys.executable, "-m", "heroctl_cli"]
SECRET = "s3cr3tXq9"
AWKWARD = [
    *("", " a b ", "$(echo x) `echo y` ${HOME}", "it's", 'a "b" # c', "a\nb\n", "ü\t{{ 1 }}"),
    *("a\\nb", "a\\\\b\\", "'\\\""),
]


def read_child_environment(*options: str, **variables: str) -> dict[bytes, bytes]:
    command = [*HEROCTL, "exec", *options, "--", "env", "-0"]
    done = subprocess.run(command, capture_output=True, env=os.environ | variables, check=True)
    return dict(entry.split(b"=", 1) for entry in done.stdout.split(b"\0")[:-1])


@contextmanager
def start(
    tmp_path: Path, *arguments: object, program: list[str] = HEROCTL
) -> Iterator[subprocess.Popen[bytes]]:
    """Run heroctl in `tmp_path`, with its output in the file `log`."""
    with (tmp_path / "log").open("w") as log:
        command = [*program, *map(str, arguments)]
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=tmp_path
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def wait_for_text(path: Path, text: str) -> None:
    wait(lambda: path.exists() and text in path.read_text())


@pytest.mark.process
def test_service_with_an_env_file_gets_the_same_variables(cli: Any, served: ServedNode) -> None:
    text = "DB_URL='a $b'\nhttp_proxy=p\nHTTP_PROXY=P\nspring.data-url=\"a\nb\"\nMixed=\n2FA=x\n"
    text += "PYTHONUNBUFFERED=yes\nPYTHONDONTWRITEBYTECODE=yes\n"
    assert cli("import", "-", "--prefix", "shop/", "--apply", stdin=text).code == 0
    environment = read_child_environment("--secrets", "shop/", "--settings", "shop/", DB_URL="old")
    expected = dotenv_values(stream=io.StringIO(text))
    assert {name: environment[name.encode()].decode() for name in expected} == expected


@pytest.mark.process
def test_exec_maps_names_and_withholds_the_token(served: ServedNode) -> None:
    served.node.secrets.put("shop/db-password", b"\xff$(x)", metadata={"variable": "LD_PRELOAD"})
    served.node.secrets.put("shop/env", "prod")
    served.node.settings.put("shop/web/limits", {"a": True})
    served.node.settings.put("shopping/other", 1)
    options = ("--secrets", "shop/", "--settings", "shop/", "--secret", "ENV=shop/env")
    token = served.token()
    environment = read_child_environment(
        *options, HEROCTL_ADDR=served.address, HEROCTL_TOKEN=token, HEROCTL_DATA_DIR=""
    )
    assert environment[b"DB_PASSWORD"] == b"\xff$(x)"
    assert (environment[b"ENV"], environment[b"WEB_LIMITS"]) == (b"prod", b'{"a": true}')
    assert not {b"HEROCTL_TOKEN", b"LD_PRELOAD", b"OTHER"} & environment.keys()


@pytest.mark.process
def test_exec_becomes_the_command_with_default_signals(served: ServedNode, tmp_path: Path) -> None:
    served.node.settings.put("shop/a", 1)
    script = "echo $$ $#; kill -PIPE $$"
    arguments = (
        "--addr",
        f"unix:{served.socket}",
        "exec",
        "--settings",
        "shop/",
        "sh",
        "-c",
        script,
    )
    with start(tmp_path, *arguments) as process:
        assert process.wait() == -signal.SIGPIPE
        assert (tmp_path / "log").read_text() == f"{process.pid} 0\n"
    with start(tmp_path, "exec", "--settings", "shop/", "./missing") as process:
        assert process.wait() == 127


@pytest.mark.parametrize(
    ("name", "option", "message"),
    [
        ("shop/db_url", "--secrets=shop/", "secret shop/db_url and setting shop/db-url would both"),
        ("shop/path", "--secrets=shop/", "add --secret PATH=shop/path"),
        ("shop/ld.preload", "--secrets=shop/", "protected variable LD_PRELOAD"),
        ("shop/pythonpath", "--secrets=shop/", "protected variable PYTHONPATH"),
        ("shop/heroctl/addr", "--secrets=shop/", "protected variable HEROCTL_ADDR"),
        ("shop/a=b", "--secrets=shop/", "no valid variable name"),
        ("shop/nul", "--secrets=shop/", "contains a NUL byte"),
        ("shop/large", "--secrets=shop/", "secret shop/large is too large for the variable LARGE"),
        ("shop/a", "--secrets=shop", "write shop/"),
        ("shop/a", "--secrets=shpo/", "no secret has the prefix shpo/"),
        ("shop/a", "--secret=A=shop/b", "secret shop/b for A does not exist"),
        ("shop/a", f"--secret=A={SECRET}", "does not exist"),
        ("shop/a", "--secret=shop/a", "needs VARIABLE=NAME"),
    ],
)
def test_exec_refuses_to_start(
    cli: Any,
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    option: str,
    message: str,
) -> None:
    monkeypatch.setattr("heroctl_cli.commands.exec._replace_process", lambda *_: pytest.fail("ran"))
    served.node.settings.put("shop/db-url", "x")
    endings = {"shop/nul": "\0", "shop/large": "x" * 131_072}
    served.node.secrets.put(name, SECRET + endings.get(name, ""))
    done = cli("exec", "--settings=shop/", option, "--", "true")
    assert done.code != 0 and message in done.err and SECRET not in done.err


def test_mapped_value_does_not_hide_an_empty_prefix(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_cli.commands.exec._replace_process", lambda *_: pytest.fail("ran"))
    served.node.settings.put("shop/a", 1)
    done = cli("exec", "--secrets=shop/", "--setting=A=shop/a", "true")
    assert "no secret has the prefix shop/" in done.err


@pytest.mark.process
def test_restarting_command_inherits_ignored_signals_and_reports_a_skipped_restart(
    served: ServedNode, tmp_path: Path
) -> None:
    served.node.settings.put("shop/a", "one")
    script = (
        "import os, signal\n"
        "signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGQUIT})\n"
        "print(signal.getsignal(signal.SIGHUP).name, flush=True)\n"
        "while signal.sigwait({signal.SIGQUIT}): os.write(1, b'dumped threads')"
    )
    log = tmp_path / "log"
    arguments = ("--settings", "shop/", "--restart-on-change", sys.executable, "-Sc", script)
    with start(tmp_path, "exec", *arguments, program=["nohup", *HEROCTL]) as process:
        wait_for_text(log, "SIG_")
        assert "SIG_IGN" in log.read_text()
        process.send_signal(signal.SIGQUIT)
        wait_for_text(log, "dumped threads")
        served.node.settings.put("shop/a", "two")
        wait_for_text(log, "is not restarted")


@pytest.mark.process
def test_command_restarts_on_change_and_receives_signals(
    served: ServedNode, tmp_path: Path
) -> None:
    served.node.secrets.put("shop/a", "one")
    script = (
        "import os, signal\n"
        "signals = {signal.SIGTERM, signal.SIGHUP}\n"
        "signal.pthread_sigmask(signal.SIG_BLOCK, signals)\n"
        "os.write(1, b'started ' + os.environb[b'A'] + b'\\n')\n"
        "while signal.sigwait(signals) == signal.SIGHUP: os.write(1, b'reloaded\\n')\n"
        "os._exit(7)"
    )
    log = tmp_path / "log"
    options = ("--secrets", "shop/", "--restart-on-change")
    with start(tmp_path, "exec", *options, sys.executable, "-Sc", script) as process:
        wait_for_text(log, "started one")
        served.node.secrets.put("shop/path", "/evil")
        wait_for_text(log, "keeps its current values")
        served.node.secrets.put("shop/a", "two")
        served.node.secrets.delete("shop/path")
        wait_for_text(log, "started two")
        process.send_signal(signal.SIGHUP)
        wait_for_text(log, "reloaded")
        process.terminate()
        assert process.wait() == 7
    assert log.read_text().count("started") == 2
    assert "values changed (A): restarting the command" in log.read_text()


@pytest.mark.process
def test_restart_kills_a_wrapped_service_that_ignores_sigterm(
    served: ServedNode, tmp_path: Path
) -> None:
    served.node.settings.put("shop/a", "one")
    impatient = (
        "from heroctl_cli import main; from heroctl_cli.delivery import restarting\n"
        "restarting.STOP_TIMEOUT_S = 0.2; main.main()"
    )
    os.mkfifo(tmp_path / "input")
    # The second service gets the lock only after the first one has ended.
    script = """(trap '' TERM; flock lock sh -c 'echo locked $A; read line' < input); true"""
    arguments = ("exec", "--settings", "shop/", "--restart-on-change", "sh", "-c", script)
    with (
        (tmp_path / "input").open("r+b", buffering=0),  # Closing it ends the last service.
        start(tmp_path, *arguments, program=[sys.executable, "-c", impatient]),
    ):
        wait_for_text(tmp_path / "log", "locked one")
        served.node.settings.put("shop/a", "two")
        wait_for_text(tmp_path / "log", "locked two")


@pytest.mark.process
def test_exported_env_file_reads_back(cli: Any, served: ServedNode, write: Any) -> None:
    values = {f"V{number}": text for number, text in enumerate([*AWKWARD, "a\r\nb"])}
    for name, text in values.items():
        served.node.settings.put(f"shop/{name}", text)
    path = write("out.env", cli("setting", "export", "shop/", "-o", "env").out)
    assert dotenv_values(path, interpolate=False) == values
    documents = json.loads(cli("import", path, "--as", "settings", "-o", "json").out)
    assert {document["name"]: document["value"] for document in documents} == values
    words = " ".join(f'"$V{number}"' for number in range(len(AWKWARD)))
    printed = subprocess.check_output(["sh", "-c", f". {path}; printf '%s\\0' {words}"])
    assert printed.decode().split("\0")[:-1] == AWKWARD


def test_export_refuses_a_value_that_a_shell_would_run(cli: Any, served: ServedNode) -> None:
    served.node.settings.put("shop/a", "'$(x)")
    done = cli("setting", "export", "shop/")
    assert (done.code != 0, done.out) == (True, "") and "setting shop/a" in done.err
    assert json.loads(cli("setting", "export", "shop/", "-o", "json").out) == {"A": "'$(x)"}


def test_export_includes_secrets_only_on_request(cli: Any, served: ServedNode) -> None:
    served.node.secrets.put("shop/key", SECRET)
    done = cli("setting", "export", "shop/")
    assert done.code == 6 and "add --with-secrets" in done.err
    served.node.settings.put("shop/port", 80)
    assert cli("setting", "export", "shop/").out == "PORT='80'\n"
    assert cli("setting", "export", "shop/", "--with-secrets").out == f"KEY='{SECRET}'\nPORT='80'\n"


@pytest.mark.parametrize(("value", "text"), [("a b", "a b"), (None, "null"), ([0], "[0]")])
def test_get_prints_only_the_value(cli: Any, served: ServedNode, value: Any, text: str) -> None:
    served.node.settings.put("a", value)
    assert cli("setting", "get", "a", "--value").out == text


@pytest.mark.process
def test_template_renders_values_as_data(
    cli: Any, served: ServedNode, write: Any, tmp_path: Path
) -> None:
    served.node.secrets.put("shop/key", "{{ 6 * 7 }}<")
    served.node.settings.put("shop/hosts/b", {"port": 2})
    served.node.settings.put("shop/hosts/a", {"port": 1})
    template = write(
        "t.j2",
        "{% for k, v in settings('shop/hosts/').items() %}{{ k }}:{{ v.port }} {% endfor %}"
        "{{ secret('shop/key') }} {{ setting('shop/none', 'default') }}\n",
    )
    target = tmp_path / "out"
    log = tmp_path / "then"
    for outcome in ("written", "unchanged"):
        done = cli("template", template, "--to", target, "--then", f"cat {target} >> {log}")
        assert done.out == f"{target}: {outcome}\n"
    assert log.read_text() == "a:1 b:2 {{ 6 * 7 }}< default\n"
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    failed = cli("template", template, "--to", tmp_path / "other", "--then", "exit 3")
    assert failed.code == 1 and "exited with code 3" in failed.err


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\n{{ setting('missing') }}", "t.j2:2: setting missing does not exist"),
        ("{{ typo }}", "'typo' is undefined"),
        ("{% if %}", "t.j2:1: Expected an expression"),
        ("{{ secret.func.__globals__ }}", "SecurityError"),
        ("{{ {}[secret('key')] }}", "t.j2:1: UndefinedError"),
        ("{{ setting('a/' ~ secret('key')) }}", "does not exist"),
        ("{{ setting('/' ~ secret('key')) }}", 'begins with "/"'),
        ("{{ settings(secret('key')) }}", "does not end in a separator"),
        ("{{ setting(secret('key') | upper) }}", "setting (hidden) does not exist"),
        ("{{ setting((secret('key') | upper) * 99) }}", "name '(hidden)' has 891 bytes"),
        ("{{ setting((secret('key') | upper) * 20 ~ '\\n') }}", "name '(hidden)' has U+000A"),
        ("{{ {'items': 3}.items }}", "t.j2:1: this prints a function"),
        ("{{ dict(a=1, a=2) }}", "t.j2: cannot be compiled: keyword argument repeated"),
        ("{{ 10 ** 5000 }}", "t.j2"),
        pytest.param("{{" + "(" * 500, "t.j2: nested too deeply", id="deep"),
    ],
)
def test_template_error_keeps_the_file(
    cli: Any, served: ServedNode, write: Any, text: str, message: str
) -> None:
    served.node.secrets.put("key", SECRET)
    target = write("out", "old")
    done = cli("template", write("t.j2", text), "--to", target)
    assert done.code != 0 and message in done.err and SECRET not in done.err
    assert target.read_text() == "old"


@pytest.mark.process
def test_watched_template_survives_an_outage(write: Any, tmp_path: Path) -> None:
    template = write("t.j2", "{{ setting('a') }}")
    target = tmp_path / "out"
    address = f"unix:{tmp_path}/heroctl.sock"
    with serve(tmp_path) as first:
        first.node.settings.put("a", "one")
        with start(
            tmp_path, "template", template, "--to", target, "--watch", "--addr", address
        ) as process:
            wait_for_text(target, "one")
            first.node.settings.put("a", "two")
            wait_for_text(target, "two")
            first.server.close()
            wait_for_text(tmp_path / "log", "cannot update")
            assert target.read_text() == "two"
            (tmp_path / "spool").rmdir()
            with serve(tmp_path) as second:
                second.node.settings.put("a", "three")
                wait_for_text(target, "three")
            process.terminate()
            assert process.wait() == 0


@pytest.mark.process
@pytest.mark.parametrize(
    ("command", "is_restored"), [("template", True), ("template", False), ("exec", False)]
)
def test_values_that_a_new_cluster_lacks_are_kept_until_they_return(
    served: ServedNode, write: Any, tmp_path: Path, command: str, is_restored: bool
) -> None:
    node = served.node
    target = tmp_path / "out"
    template = write("t.j2", "[{{ settings('shop/').values() | join }}]")
    arguments = {
        "template": (template, "--to", target, "--watch"),
        "exec": (
            *("--settings", "shop/", "--restart-on-change", "--"),
            *("sh", "-c", 'printf "[$A$B]" > out; exec sleep 60'),
        ),
    }
    node.settings.put("shop/a", "a")
    node.settings.put("shop/b", "b")
    with start(tmp_path, command, *arguments[command]):
        wait_for_text(target, "[ab]")
        with node.replicator._lock:  # No reader may see only one of the two changes.
            node.replicator.cluster_id = "11" * 16
            node.settings.delete("shop/b")
        wait_for_text(tmp_path / "log", "new cluster that lacks")
        assert target.read_text() == "[ab]"
        if is_restored:
            node.restored_revision = lambda: 1
        else:
            node.settings.put("shop/b", "c")
            wait_for_text(target, "[ac]")
            node.settings.delete("shop/b")
        wait_for_text(target, "[a]")
