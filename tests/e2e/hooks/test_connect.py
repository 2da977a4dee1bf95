"""`SnapshotHooks` in the node process of `connect`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane, restore
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S
from tests.harness.worker_nodes import stop_node

NOTES = """
from pathlib import Path
from heroctl_core import SnapshotHooks
FILE = Path("notes.txt").absolute()

def serialize():
    return FILE.read_bytes()

def deserialize(data):
    assert not FILE.with_name("broken").exists()
    FILE.write_bytes(data)

HOOKS = SnapshotHooks("notes", serialize=serialize, deserialize=deserialize, on_disk=True)
"""


def run_worker(code, options):
    program = (
        "import heroctl_core\nfrom notes import FILE\n"
        "cp = heroctl_core.connect("
        f"data_dir='state', key_file='key', extensions=['notes:HOOKS'], {options})\n{code}"
    )
    Path("notes.py").write_text(NOTES)
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True
    )


@pytest.mark.parametrize("recover", [False, True])
def test_closing_worker_saves(tmp_path, recover):
    options = f"backup='backups', recover={recover}, wait_s={DEADLINE_S}"
    try:
        done = run_worker("FILE.write_text('last')", options)
        assert done.returncode == 0, done.stderr
        # The node's process outlives the worker, so only the worker's flush can have saved this.
        with Client([f"unix:{tmp_path}/state/heroctl.sock"]) as client:
            assert client.extensions["notes"].list("chunk/")[0].row == b"last"
    finally:
        stop_node(tmp_path / "state")


def test_connect_waits_for_the_load(tmp_path):
    state = tmp_path / "state"
    try:
        done = run_worker("FILE.write_text('last')", f"wait_s={DEADLINE_S}")
        assert (done.returncode, done.stderr) == (0, "")  # Without backups, it cannot flush.
    finally:
        stop_node(state)
    with ControlPlane.open(data_dir=state, key_file="key") as cp:
        cp.snapshot.save("saved.tar.gz")
    restore("saved.tar.gz", data_dir=state, key_file="key", confirm_cluster="heroctl")
    Path("notes.txt").unlink()
    Path("broken").touch()
    try:
        done = run_worker("", "wait_s=1")
        assert "NodeFault: extension notes has not loaded its data" in done.stderr
        Path("broken").unlink()
        done = run_worker("print(FILE.read_text())", f"wait_s={DEADLINE_S}")
        assert done.stdout == "last\n", done.stderr
    finally:
        stop_node(state)


def test_closing_worker_fails_if_the_data_is_not_saved(tmp_path):
    code = (
        "heroctl_core.node.workers.final_flush.FLUSH_LIMIT_S = 3\n"
        "FILE.write_text('last'); cp.backups.flush(); FILE.unlink()"
    )
    try:
        done = run_worker(code, f"backup='backups', wait_s={DEADLINE_S}")
        assert done.returncode == 1 and "this client has closed, but" in done.stderr
        stop_node(tmp_path / "state")
        done = run_worker("", f"backup='backups', wait_s={DEADLINE_S}")
        assert "NodeFault: extension notes may have lost its data" in done.stderr
    finally:
        stop_node(tmp_path / "state")


def test_connect_refuses_undeclared_hooks_before_it_starts_a_member():
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
    done = run_worker("", f"listen={peers[0]!r}, peers={peers}")
    assert "UsageError: the cluster keeps one copy" in done.stderr and not Path("state").exists()


def test_connect_waits_for_the_quorum_that_its_load_needs(tmp_path):
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(2)]
    Path("notes.py").write_text(NOTES.replace("on_disk=", "same_on_every_member=True, on_disk="))
    program = (
        "import heroctl_core; from notes import FILE\n"
        f"cp = heroctl_core.connect(data_dir='state', key_file='key', listen={peers[0]!r}, "
        f"peers={peers}, extensions=['notes:HOOKS'], wait_s=2)\n"
        "print(cp.restored_revision()); FILE.touch()"
    )
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", program], env=environment, **pipes) as worker:
        try:
            assert any("waiting for a quorum" in line for line in worker.stderr)
            with ControlPlane.open(data_dir="peer", key_file="key", listen=peers[1], peers=peers):
                assert worker.stdout.readline() == "0\n"
        finally:
            worker.kill()
            stop_node(tmp_path / "state")


def test_quick_restart_of_the_service_loads_a_lost_sqlite_file(tmp_path):
    Path("db.py").write_text("import heroctl_core as h; HOOKS = h.SnapshotHooks.sqlite('db', 'db')")
    program = (
        "import heroctl_core, sqlite3; options = dict(key_file='key', backup='backups')\n"
        "with heroctl_core.connect(data_dir='state', extensions=['db:HOOKS'], **options):\n"
        "    db = sqlite3.connect('db')\n"
        "    db.executescript('create table if not exists t (a); insert into t values (1)')\n"
        "    print(*db.execute('select count(*) from t').fetchone())"
    )
    environment = os.environ | {"PYTHONPATH": str(ROOT)}

    def count_rows():
        return int(subprocess.check_output([sys.executable, "-c", program], env=environment))

    try:
        assert [count_rows(), count_rows()] == [1, 2]
        Path("db").unlink()
        assert count_rows() == 3
        Path("db").write_bytes(b"damaged" * 1000)
        Path("state/hooks/data-db").write_bytes(b"")  # The error of a save advises this.
        assert count_rows() == 4
    finally:
        stop_node(tmp_path / "state")
    assert "".join(map(Path.read_text, Path("state").glob("*/*.log"))).count("has started") == 3
