"""A service whose secrets are marked, and in which everything fails. It reports each error.

Its arguments are the addresses of a collector and of a server that refuses every request. Its own
frames hold no secret, so a marker in a report has come from HeroCtl.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import logging
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import sentry_sdk

from heroctl_cli.console import application, web
from heroctl_core import AsyncClient, Client, ControlPlane, Extension, HeroctlError, connect
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.limits import ROW_BYTES

from .console_browser import ConsoleBrowser
from .error_reporters import install_reporters, send_report
from .polling import DEADLINE_S, wait
from .servers.scripted_node import ScriptedNode

log = logging.getLogger("service")


def _derive_marker(name: str) -> str:
    """Return 32 characters that are not in the source code, which reports quote."""
    return base64.b32encode(hashlib.sha256(name.encode()).digest()).decode()[:32]


class Marked:
    """The markers. As global variables, they would be reported with the module's frame."""

    value = _derive_marker("value")
    token = _derive_marker("token")  # the random bytes of every token
    cluster_key = _derive_marker("cluster key")
    bucket_key = _derive_marker("bucket key")
    webhook = _derive_marker("webhook")
    control = _derive_marker("control")  # This one is no secret, and must be reported.


@contextmanager
def reported() -> Iterator[None]:
    """Report the error with which the block must fail."""
    try:
        yield
    except HeroctlError:
        log.exception("a call failed")
    else:
        raise AssertionError("the call succeeded")


def write_private(name: str, text: str) -> str:
    path = Path(name).absolute()
    path.touch(0o600)
    path.write_text(text)
    return str(path)


def encode_key() -> str:
    return base64.b64encode(Marked.cluster_key.encode()).decode()


def build_alerts(**changes: object) -> list[Any]:
    url = f"http://{sys.argv[2]}/{Marked.webhook}"
    return [{"type": "slack", "name": "refusing", "url": url, **changes}]


def build_backup(**changes: object) -> dict[str, Any]:
    storage = {
        "secret_access_key": Marked.bucket_key,
        "access_key_id": "shop",
        "type": "s3",
        "bucket": "backups",
        "endpoint_url": f"http://{sys.argv[2]}",
    }
    return {"storage": [storage | changes]}


def fail_writes(cluster: Any) -> None:
    with reported():
        cluster.secrets.put("db", Marked.value, expect=999, metadata={"note": Marked.control})
    with reported():
        cluster.within(DEADLINE_S).secrets.put("db", value=Marked.value.encode(), expect=999)
    with reported():
        cluster.secrets.put("db", Marked.value + " " * ROW_BYTES)
    with reported():
        cluster.secrets.put("db", Marked.value + "\udc80")
    with reported():
        cluster.secrets.put("db", {"wrong type": Marked.value})
    with reported():
        cluster.secrets.put_command("", bytearray(Marked.value.encode()))
    with reported():
        cluster.transaction([cluster.secrets.put_command("db", Marked.value, expect=999)])
    with reported():
        cluster.acl.tokens.put("new", ["all"], expect=999)
    with reported():
        cluster.secrets.get("db", version=999)


async def fail_async_calls(address: str, timeout_s: float) -> None:
    async with AsyncClient(address, token_file="token").within(timeout_s) as client:
        with reported():
            await client.secrets.put("db", Marked.value, expect=0)
        with reported():
            await client.transaction([client.secrets.put_command("db", Marked.value, expect=0)])


def fail_connections() -> None:
    with socket.socket() as refusing, socket.create_server(("127.0.0.1", 0)) as silent:
        refusing.bind(("127.0.0.1", 0))
        for listener in (refusing, silent):
            address = f"127.0.0.1:{listener.getsockname()[1]}"
            with Client(address, token_file="token") as client, reported():
                client.within(0.1).secrets.put("db", Marked.value, expect=0)
            asyncio.run(fail_async_calls(address, 0.1))
        with reported():
            Client("ftp://127.0.0.1", token=Path("token").read_text())
        with reported():
            Client(address, token_file=write_private("quoted", repr(Path("token").read_text())))


def fail_reads() -> None:
    """Read secrets from a node whose responses break off."""

    def break_off(headers: str) -> ScriptedNode:
        text = f'HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{{"value":"{Marked.value}'
        return ScriptedNode(*[text.encode()] * 5)  # The client tries again.

    for header in ("X-Heroctl-Revision: 1", "Server: proxy", "Transfer-Encoding: chunked"):
        node = break_off(f"Content-Type: application/json\r\n{header}")
        with closing(node), Client(node.address, fail_fast=True) as client, reported():
            client.secrets.get("db")


def fail_after_revocation(node: ControlPlane, client: Client) -> None:
    def is_refused() -> bool:
        with suppress(HeroctlError):
            return not cache["db"]
        return True

    with client.secrets.follow() as cache:
        assert cache["db"].value is None  # Event streams therefore need no hiding.
        node.acl.tokens.delete("shop")
        wait(is_refused)
        with reported():
            cache["db"]
    with reported():
        client.secrets.put("db", Marked.value)
    with reported():
        client.secrets.list()
    with reported():
        client.secrets.follow()
    with reported():
        node.acl.authenticate(Path("token").read_text())


def fail_in_server(node: ControlPlane, client: Client) -> None:
    """Make the API's threads log while they handle a secret."""

    def raise_defect() -> None:
        raise RuntimeError("a defect")

    client.secrets.put("shared", Marked.value, metadata={"jobs": "*"})
    with reported():
        client.secrets.put("shared", Marked.value)  # This would remove the metadata.
    with patch.object(node.secrets, "_get_keyring", raise_defect):
        with reported():
            client.secrets.put("db", Marked.value)
        with reported():
            client.transaction([client.secrets.put_command("db", Marked.value)])
        with reported():
            commands = [client.secrets.put_command(name, Marked.value) for name in "abc"]
            for future in list(map(client.submit, commands)):
                future.result()


def run_failing_command(*_: object) -> Any:
    """Fail as `subprocess.run` does. Sentry itself would record the arguments of a real command."""
    raise subprocess.CalledProcessError(1, ["psql", f"postgres://shop:{Marked.value}@db.invalid"])


def fail_user_code(node: ControlPlane, client: Client) -> None:
    called = {name: threading.Event() for name in ("controller", "election", "on_change")}

    def build_work(name: str) -> Callable[..., None]:
        def work(*_: object) -> None:
            if not called[name].is_set():
                called[name].set()
                run_failing_command()

        return work

    for name, cluster in (("embedded", node), ("remote", client)):
        cluster.task(name, "@yearly")(lambda: run_failing_command())
        send_report(sys.argv[1], "history", cluster.tasks.run_and_wait(name))
    node.control("sync", build_work("controller"), keys=lambda: ["db"])
    node.elect("leader", build_work("election"))
    with client.secrets.follow(on_change=build_work("on_change")):
        node.secrets.put("other", Marked.value)
        wait(lambda: all(event.is_set() for event in called.values()))
    with reported():
        node.extensions["broken"].call(b"")
    node.snapshot.save("archive")


def report_state(node: ControlPlane, client: Client) -> None:
    collector = sys.argv[1]
    node.alerts._evaluate()
    send_report(collector, "deliveries", dict(node.alerts.test()))
    wait(lambda: Path("state/alerts/chat.json").exists())
    send_report(collector, "alerts", client.alerts.list())
    for name in ("status", "audit", "tasks"):
        send_report(collector, name, client.get(f"/v1/{name}").body)
    with web.serve_console(lambda: Client(node.address)) as link:
        browser = ConsoleBrowser(link)
        browser.log_in()
        for page, has_name in application._create_page_loaders():
            response = browser.get(f"/{page}/embedded" if has_name else f"/{page}")
            send_report(collector, "console", response.html.replace("<wbr>", ""))


def fail_in_running_node() -> None:
    api, raft = (f"127.0.0.1:{port}" for port in find_free_ports(2))

    def build_config() -> dict[str, object]:
        chat = build_alerts(name="chat", url=f"http://{sys.argv[1]}/{Marked.webhook}")
        return {
            "alerts": build_alerts() + chat,
            "node": {"data_dir": os.path.abspath("state")},
            "api": {"listen": api},
            "raft": {"listen": raft},
            "backup": {"encryption_key_file": os.path.abspath("key")},
        }

    path = write_private("server.yaml", json.dumps(build_config()))
    broken = Extension("broken", run_failing_command, after_save=run_failing_command)
    with ControlPlane.open(path, bootstrap=True, extensions=[broken]) as node:
        node.acl.tokens._entropy = lambda _: Marked.token.encode()
        node.acl.policies.put("all", [{"resource": "*", "name": "*", "actions": ["*"]}])
        written = node.acl.tokens.put("shop", ["all"])
        assert type(written.text) is str
        assert type(node.acl.tokens.put_command("other")[1]) is str
        write_private("token", written.text)
        node.secrets.put("db", Marked.value)
        with Client(api, token_file="token") as client:
            for cluster in (node, client):
                assert type(cluster.secrets.get("db").value) is bytes
                fail_writes(cluster)
            asyncio.run(fail_async_calls(api, DEADLINE_S))
            fail_user_code(node, client)
            report_state(node, client)
        with Client(api, token_file="token", fail_fast=True) as client:
            fail_in_server(node, client)
            fail_after_revocation(node, client)
    with reported():
        node.secrets.put("db", Marked.value)


def fail_to_start(start: Callable[..., Any]) -> None:
    with reported():
        start(data_dir="keyed", key_file="key", backup=build_backup(), alerts=build_alerts())
    changes: dict[str, Any]
    for changes in ({"typo": 1}, {"name": object()}, {"name": {}}):
        with reported():
            start(data_dir="new", key_file="key", backup=build_backup(**changes))
        with reported():
            start(data_dir="new", alerts=build_alerts(**changes))
    with reported():
        start(data_dir="new", alerts=[build_alerts()[0]["url"]])
    with reported():
        start(data_dir="new", key_file="key", backup=f"s3://shop:{Marked.bucket_key}@backups/")


def fail_to_read_files() -> None:
    for form in ("'{}'", "AAAA{}", "{}\n# kit\nstray", "{}\n# earlier-key:AAAA"):
        with reported():
            path = write_private("bad.key", form.format(encode_key()))
            ControlPlane.open(data_dir="new", key_file=path)
    for end in ("typo: 1", "[", "---\nlog: {}", "raft: {peers: [127.0.0.1:1]}"):
        with reported():
            path = write_private("bad.yaml", f"alerts: {json.dumps(build_alerts())}\n{end}")
            ControlPlane.open(path)


def fail_at_bucket() -> None:
    with reported():  # An empty node cannot check for its backups.
        ControlPlane.open(data_dir="refused", key_file="key", backup=build_backup())
    ControlPlane.open(data_dir="refused", key_file="key").close()
    node = ControlPlane.open(data_dir="refused", key_file="key", backup=build_backup())
    with reported():
        node.backups.run()
    with reported():  # This error has the frames of boto3.
        list(open_storage(node.config.backup.storage[0]).list())
    send_report(sys.argv[1], "status", node.status())
    with reported():
        node.close()


def main() -> None:
    install_reporters(sys.argv[1])
    write_private("key", encode_key())
    fail_in_running_node()
    fail_connections()
    fail_reads()
    other_key = write_private("other.key", "ab" * 32)
    unsaved = Extension("unsaved", run_failing_command, before_save=run_failing_command)
    node = ControlPlane.open(data_dir="hook", key_file="key", extensions=[unsaved])
    with reported():
        node.snapshot.save("unsaved")
    with reported():
        node.close()
    with ControlPlane.open(data_dir="keyed", key_file=other_key) as node:
        node.secrets.put("db", Marked.value)
    fail_to_start(ControlPlane.open)
    fail_to_start(connect)
    fail_to_read_files()
    fail_at_bucket()
    with connect(data_dir="shared", key_file="key", alerts=build_alerts()) as client:
        send_report(sys.argv[1], "deliveries", dict(client.alerts.test()))
        with reported():
            client.secrets.put("db", Marked.value, expect=999)
    send_report(sys.argv[1], "log", Path("shared/workers/node.log").read_text())
    sentry_sdk.flush(DEADLINE_S)


if __name__ == "__main__":
    main()
