"""How much memory a node uses when idle, with backups, and after many writes to the same keys.

All figures are the resident memory of a whole process, including Python. A server with destinations
has run backups, a restore test and reloads. It reaches its buckets over TLS, and trusts the
system's CAs. The leader is an embedded member of a three-node cluster. Each write changes its job,
so every row has a full version history.
"""

from __future__ import annotations

import os
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import run_on_leader
from benchmarks.helpers.process_memory import resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.polling import wait
from tests.harness.servers.s3_server import s3_server

WRITES: Final = scale(70_000, small=500)
KEYS: Final = 2_000
_RELOADED_KEEP_DAYS: Final = scale((8, 9), small=(8,))
_IN_FLIGHT: Final = 100
_SETTLE_S: Final = scale(6.0, small=0.2)  # Every periodic task has run by then.
# This runs in its own interpreter, because the benchmarks import far more than a node does.
_IDLE_NODE: Final = """
import sys
from heroctl_core import ControlPlane
with ControlPlane.open(data_dir=sys.argv[1]) as plane:
    plane.jobs.put("first", {"image": "first"})
    print(flush=True)
    sys.stdin.read()
"""
_SERVER_YAML: Final = """
node: {{name: n1, data_dir: {directory}/data}}
raft: {{listen: "127.0.0.1:{ports[0]}"}}
api: {{listen: "127.0.0.1:{ports[1]}"}}
"""
_BACKUP_YAML: Final = """
backup:
  enabled: true
  encryption_key_file: {key_file}
  continuous: {{keep_days: 7}}
  storage: [{storage}]
"""
_HEROCTL: Final = (sys.executable, "-m", "heroctl_cli")
LINES: Final = (
    Line("idle_mb", "an idle embedded node", "MB", at_most=45),
    Line("server_mb", "a nearly empty server without backups", "MB"),
    Line("directory_mb", "  with a directory", "MB"),
    Line("bucket_mb", "  with a bucket", "MB", at_most=120),
    Line("buckets_mb", "  with three buckets", "MB"),
    Line("leader_mb", "a leader after 70,000 small writes to 2,000 keys", "MB", at_most=70),
    Line("leader_before_mb", "  before the writes", "MB"),
)


def main(as_json: bool) -> int:
    """Print the resident memory of an idle node, of servers and of a leader."""
    figures = {
        "idle_mb": _measure_idle_mb(),
        **_measure_servers(),
        **run_on_leader(_measure_leader),
    }
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_idle_mb() -> float:
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        command = [sys.executable, "-c", _IDLE_NODE, directory]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
            assert node.stdout is not None and node.stdout.readline(), "the node did not start"
            time.sleep(_SETTLE_S)
            return resident_mb(node.pid)


def _measure_servers() -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name, s3_server(Path(name)) as s3:
        system_cas = Path(ssl.get_default_verify_paths().cafile).read_text()
        s3.ca_file.write_text(s3.ca_file.read_text() + system_cas)
        Path(name, "store").mkdir()
        buckets = [s3.format_yaml_entry(f"s3-{number}", f"{number}/") for number in range(4)]
        destinations = {
            "server_mb": "",
            "directory_mb": f"{{type: local, path: {name}/store}}",
            "bucket_mb": buckets[0],
            "buckets_mb": ", ".join(buckets[1:]),
        }
        return {key: _measure_server_mb(Path(name, key), s) for key, s in destinations.items()}


def _measure_server_mb(directory: Path, storage: str) -> float:
    directory.mkdir()
    config_file = directory / "server.yaml"
    key_file = directory / "key"
    text = _SERVER_YAML.format(directory=directory, ports=find_free_ports(2))
    if storage:
        generate_key_file(key_file)
        text += _BACKUP_YAML.format(key_file=key_file, storage=storage)
    config_file.touch(0o600)
    config_file.write_text(text)
    env = os.environ | {"HEROCTL_CONFIG": str(config_file)}

    def run(*arguments: str) -> None:
        subprocess.run([*_HEROCTL, *arguments], env=env, check=True, capture_output=True)

    command = [*_HEROCTL, "server", "--bootstrap"]
    with subprocess.Popen(command, env=env, stderr=subprocess.DEVNULL) as server:
        try:
            wait((directory / "data" / "heroctl.sock").exists)
            time.sleep(_SETTLE_S)
            for days in _RELOADED_KEEP_DAYS if storage else ():
                run("backup", "run")
                run("backup", "flush")
                run("backup", "test", "--run")
                config_file.write_text(text.replace("keep_days: 7", f"keep_days: {days}"))
                server.send_signal(signal.SIGHUP)
                time.sleep(_SETTLE_S)
            return resident_mb(server.pid)
        finally:
            server.kill()


def _measure_leader(plane: ControlPlane) -> dict[str, Any]:
    before_mb = resident_mb()
    for first in range(0, WRITES, _IN_FLIGHT):
        commands = [
            plane.jobs.put_command(f"job-{number % KEYS}", {"image": f"app:{number}"})
            for number in range(first, first + _IN_FLIGHT)
        ]
        for future in [plane.submit(command) for command in commands]:
            future.result()
    return {"leader_before_mb": before_mb, "leader_mb": resident_mb()}
