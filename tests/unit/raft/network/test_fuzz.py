"""A short run of scripts/fuzz, and checks that nothing is ever unpickled."""

from __future__ import annotations

import ast
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.fuzzers.hostile_inputs import PeerInputFuzzer
from tests.harness.paths import ROOT

PICKLING = {"pickle", "cPickle", "_pickle", "dill", "marshal", "shelve", "copyreg"}

# This runs in a separate process, which exits on any attempt to unpickle.
NO_PICKLE = """
import pickle, _pickle, sys
def never(*_, **__):
    raise SystemExit("something was unpickled")
import heroctl_core.raft.consensus.pysyncobj_adapter
import pysyncobj.pickle
for module in (pickle, _pickle, pysyncobj.pickle):
    for name in ("load", "loads", "Unpickler", "_load", "_loads", "_Unpickler"):
        if hasattr(module, name):
            setattr(module, name, never)
for module in list(sys.modules.values()):
    if getattr(module, "__name__", "").startswith("pysyncobj"):
        for name, value in list(vars(module).items()):
            if getattr(value, "__name__", "") == "loads":
                setattr(module, name, never)
sys.path.insert(0, sys.argv[1])
from tests.harness.simulation.simulator import World
world = World(seed=4, voters=3)
world.run(6.0)
applied = max(node.core.applied_index for node in world.nodes)
assert applied > 10, applied
from heroctl_core.node.control_plane import ControlPlane
for _ in range(2):  # the second time the log is read back
    with ControlPlane.open(data_dir=sys.argv[2]) as plane:
        plane.jobs.put("web", {"image": "shop/web:1"})
print("nothing was unpickled")
"""


@pytest.mark.slow
def test_corrupt_input_only_closes_its_connection() -> None:
    attack = PeerInputFuzzer(random.Random(1))
    for number in range(10_000):
        try:
            attack.send_input()
        except Exception as error:
            raise AssertionError(f"input {number}") from error
    assert attack.outcomes["cut off"] > 5_000
    assert attack.outcomes["taken"] > 0, "no frame of a peer came as far as the engine"
    assert attack.outcomes["met: peer"] > 0, "no hello came as far as the judgement"


@pytest.mark.process
def test_cluster_and_log_work_with_unpickling_disabled(tmp_path: Path) -> None:
    command = [sys.executable, "-c", NO_PICKLE, str(ROOT), str(tmp_path / "data")]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert "nothing was unpickled" in ended.stdout, ended.stdout + ended.stderr


@pytest.mark.slow
def test_no_module_imports_a_pickling_library() -> None:
    for path in (*ROOT.glob("heroctl_core/**/*.py"), *ROOT.glob("heroctl_cli/**/*.py")):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            names: set[str] = set()
            if isinstance(node, ast.Import):
                names = {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                names = {node.module or "", *(alias.name for alias in node.names)}
            elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                names = {"pickle"} if node.func.id == "__import__" else set()
            parts = {part for name in names for part in name.split(".")}
            assert not parts & PICKLING, f"{path}:{getattr(node, 'lineno', 0)}"
