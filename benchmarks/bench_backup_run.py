"""How long a backup of 100 MB takes until S3 has it, compared with the latest release.

Both versions run at the same time, first embedded and then as servers, and take turns. They upload
over TLS to the same local rclone server. The rows have 10 kB, and compress to half of that.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from benchmarks.helpers.baseline import Environment, install_baseline, order_for_round
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import Client, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.polling import wait
from tests.harness.releases import LATEST
from tests.harness.servers.s3_server import S3Server, make_storage_settings, s3_server

ROW_BYTES: Final = 10_000
BATCH_ROWS: Final = 50
BATCHES: Final = scale(200, small=2)
ROUNDS: Final = scale(15, small=1)
SETTLE_S: Final = scale(1.0, small=0.0)  # Retention follows each backup.
LINES: Final = (
    Line("embedded_s", "embedded, median", "s"),
    Line("embedded_baseline_s", f"  release {LATEST}", "s"),
    Line("embedded_ratio", "  relative to it", "times"),
    Line("server_s", "as a server, median", "s"),
    Line("server_baseline_s", f"  release {LATEST}", "s"),
    Line("server_ratio", "  relative to it", "times"),
)
_SERVICE: Final = """
import sys
from heroctl_core import ControlPlane
ControlPlane.open(sys.argv[1], socket=True).wait()
"""
_CLI: Final = (sys.executable, "-m", "heroctl_cli")
_COMMANDS: Final = {
    "embedded": (sys.executable, "-c", _SERVICE),
    "server": (*_CLI, "server", "--config"),
}


def main(as_json: bool) -> int:
    """Print the medians of both versions."""
    environments = [dict(os.environ), install_baseline(LATEST) or {}]
    figures = {}
    for kind in _COMMANDS:
        ours_s, theirs_s = _compare(kind, environments)
        figures[f"{kind}_s"] = ours_s
        figures[f"{kind}_baseline_s"] = theirs_s
        figures[f"{kind}_ratio"] = ours_s / theirs_s
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _compare(kind: str, environments: list[Environment]) -> list[float]:
    """Return the median seconds of a backup in each environment."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name, ExitStack() as stack:
        # By default, rclone hashes every object for each listing, which would hide any difference.
        server = stack.enter_context(s3_server(Path(name), "--etag-hash="))
        times_s: dict[Client, list[float]] = {}
        for number, environment in enumerate(environments):
            config = _write_config(Path(name, f"node-{number}"), server)
            client = stack.enter_context(_run_node(kind, config, environment))
            _fill(client)
            _time_backup(client)  # The first copy at a destination is also downloaded.
            times_s[client] = []
        for number in range(ROUNDS):
            for client in order_for_round([*times_s], number):
                time.sleep(SETTLE_S)
                times_s[client].append(_time_backup(client))
        return [*map(statistics.median, times_s.values())]


def _write_config(directory: Path, server: S3Server) -> Path:
    directory.mkdir()
    generate_key_file(directory / "key")
    api_port, raft_port = find_free_ports(2)
    storage = {"type": "s3", "prefix": f"{directory.name}/", **make_storage_settings(server)}
    settings = {
        "node": {"data_dir": str(directory / "data")},
        "raft": {"listen": f"127.0.0.1:{raft_port}"},
        "api": {"listen": f"127.0.0.1:{api_port}", "socket": str(directory / "socket")},
        "backup": {
            "enabled": True,
            "encryption_key_file": str(directory / "key"),
            "storage": [storage],
        },
    }
    config = directory / "server.yaml"
    config.touch(mode=0o600)
    config.write_text(json.dumps(settings))
    return config


@contextmanager
def _run_node(kind: str, config: Path, environment: Environment) -> Iterator[Client]:
    bootstrap = [*_CLI, "cluster", "bootstrap", "--config", str(config)]
    subprocess.run(bootstrap, env=environment, stdout=subprocess.DEVNULL, check=True)
    command = [*_COMMANDS[kind], str(config)]
    with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as process:
        try:
            with Client(f"unix:{config.with_name('socket')}") as client:
                wait(lambda: client.status().is_ready)
                yield client.within(120)
        finally:
            process.kill()


def _fill(client: Client) -> None:
    for batch in range(BATCHES):
        commands = (
            client.settings.put_command(f"row/{batch}/{row}", os.urandom(ROW_BYTES // 2).hex())
            for row in range(BATCH_ROWS)
        )
        for future in [*map(client.submit, commands)]:
            future.result()


def _time_backup(client: Client) -> float:
    client.settings.put("changed", time.time())
    started_s = time.perf_counter()
    client.backups.run()
    return time.perf_counter() - started_s
