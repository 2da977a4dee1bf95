"""Tables of an embedding service on real nodes: who must have them, and what brings them back."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from threading import Event

import pytest
from cluster_fixture import DEADLINE_S, ThreeNodes

from heroctl_core.catalogue.access_control.authorization import OPERATOR
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.errors import NotApplied, RecoveryError, StateDefect
from heroctl_core.node import offline
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.state.extensions import CallStamp, Extension
from heroctl_core.state.table_view import TableView
from tests.harness.polling import wait


def switch(_rows: TableView, payload: bytes, _stamp: CallStamp) -> dict[str, bytes | None]:
    name, _, state = payload.decode().partition("=")
    return {name: state.encode()}


FLAGS = Extension("flags", switch)


def test_a_call_waits_until_every_voter_has_the_extension(tmp_path: Path) -> None:
    """It says which node lacks it; then every node applies it. A node that comes back without it
    stops itself and says what to register, and goes on with it."""
    cluster = ThreeNodes(tmp_path)
    cluster.extensions = {"n0": [FLAGS], "n1": [FLAGS]}
    try:
        cluster.start()
        cluster.wait_ready()
        flags = cluster.nodes["n0"].extensions["flags"]
        with pytest.raises(NotApplied, match="node n2 has not registered it") as caught:
            flags.call(b"dark=on")
        assert "start node n2 with that extension" in str(caught.value.hint)

        cluster.stop("n2")
        cluster.extensions["n2"] = [FLAGS]
        cluster.start("n2")
        wait(lambda: flags.call(b"dark=on"))
        for plane in cluster.nodes.values():
            wait(lambda table=plane.extensions["flags"]: table.get("dark") == b"on")

        cluster.stop("n2")
        flags.call(b"dark=off")
        cluster.extensions["n2"] = []
        cluster.start("n2")
        fault = wait(lambda: cluster.nodes["n2"].fault)
        assert isinstance(fault, StateDefect)
        assert "extension flags version 1, which is not registered" in fault.message
        cluster.stop("n2")
        cluster.extensions["n2"] = [FLAGS]
        cluster.start("n2")
        wait(lambda: cluster.nodes["n2"].extensions["flags"].get("dark") == b"off")
    finally:
        cluster.close()


def test_rows_come_back_with_a_restore(tmp_path: Path) -> None:
    """The hooks tell of the save and, at the first start after it, of the restore. Without the
    extension the rows stay as they are, and are in the next archive."""
    key_file, archive = tmp_path / "backup.key", tmp_path / "now.tar.gz"
    generate_key_file(key_file)
    told: list[object] = []
    restored = Event()
    hooked = Extension(
        "flags",
        switch,
        before_save=lambda: told.append("before"),
        after_save=told.append,
        after_restore=restored.set,
    )
    with ControlPlane.open(
        data_dir=tmp_path / "old", key_file=key_file, extensions=[hooked]
    ) as plane:
        plane.extensions["flags"].call(b"dark=on")
        assert plane.status().rows["ext-flags"] == 1
        saved = plane.snapshot.save(archive)
        assert told == ["before", saved.revision]

    local = offline.LocalSettings(tmp_path / "new", [load_key_file(key_file)])
    with offline.open_restore(archive, local, RestoreOptions(), probe=lambda _: []) as opened:
        opened.execute()
    with ControlPlane.open(data_dir=tmp_path / "new", key_file=key_file) as plane:
        assert plane.view().get("ext-flags", "dark") == b"on"
        plane.snapshot.save(archive, overwrite=True)
    assert not restored.is_set()

    local = offline.LocalSettings(tmp_path / "next", [load_key_file(key_file)])
    with offline.open_restore(archive, local, RestoreOptions(), probe=lambda _: []) as opened:
        opened.execute()
    with ControlPlane.open(
        data_dir=tmp_path / "next", key_file=key_file, extensions=[hooked]
    ) as plane:
        assert plane.extensions["flags"].get("dark") == b"on"
        assert restored.wait(DEADLINE_S)


def test_an_older_version_does_not_open_what_a_newer_one_wrote(tmp_path: Path) -> None:
    """Neither its folder, nor an archive of it: restored on a new machine, or into a running
    cluster, whose rows stay. The newer version goes on."""
    newer, words = replace(FLAGS, version=2), "written by version 2, but this node has version 1"
    key_file, archive = tmp_path / "backup.key", tmp_path / "now.tar.gz"
    generate_key_file(key_file)
    old, new = tmp_path / "old", tmp_path / "new"
    with ControlPlane.open(data_dir=old, key_file=key_file, extensions=[newer]) as plane:
        plane.extensions["flags"].call(b"dark=on")
        plane.snapshot.save(archive)
        cluster = plane.status().raft.cluster_id
    local = offline.LocalSettings(new, [load_key_file(key_file)])
    with offline.open_restore(archive, local, RestoreOptions(), probe=lambda _: []) as opened:
        opened.execute()
    for folder in (old, new):
        with pytest.raises(StateDefect, match=words):
            ControlPlane.open(data_dir=folder, key_file=key_file, extensions=[FLAGS])
        with ControlPlane.open(data_dir=folder, key_file=key_file, extensions=[newer]) as plane:
            assert plane.extensions["flags"].get("dark") == b"on"

    running, mine = tmp_path / "running", RestoreOptions(confirm_cluster=cluster)
    with ControlPlane.open(data_dir=running, key_file=key_file, extensions=[FLAGS]) as plane:
        plane.extensions["flags"].call(b"dark=off")
        with pytest.raises(RecoveryError, match=words):
            plane.lifecycle.restore_online(archive, mine, OPERATOR)
        assert plane.extensions["flags"].get("dark") == b"off"
    with ControlPlane.open(data_dir=running, key_file=key_file, extensions=[newer]) as plane:
        plane.lifecycle.restore_online(archive, mine, OPERATOR)
        assert plane.extensions["flags"].get("dark") == b"on"
    with pytest.raises(StateDefect, match=words):
        ControlPlane.open(data_dir=running, key_file=key_file, extensions=[FLAGS])


def test_a_service_hears_that_it_cannot_write(tmp_path: Path) -> None:
    """The mode at first, then each change of it; a hook that fails disturbs nobody."""
    modes: list[str] = []

    def broken(_mode: str) -> None:
        raise LookupError("of the service")

    cluster = ThreeNodes(tmp_path)
    cluster.extensions["n0"] = [
        Extension("a", switch, on_mode_change=broken),
        Extension("b", switch, on_mode_change=modes.append),
    ]
    try:
        cluster.start()
        cluster.wait_ready()
        wait(lambda: modes[-1:] == ["NORMAL"])
        cluster.stop("n1")
        cluster.stop("n2")
        wait(lambda: modes[-1] == "READ_ONLY")
    finally:
        cluster.close()
    assert "READ_ONLY" in modes[modes.index("NORMAL") :]  # it is also what a node begins with
