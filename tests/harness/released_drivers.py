"""Start an instance of a job as the agent of release 0.7.0 does."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from heroctl_core.orchestration.drivers.interface import InstanceConfig
from tests.harness.releases import RELEASES

_START = """
import pathlib, sys
from heroctl_core.orchestration import containers, drivers, processes
assert pathlib.Path.cwd() in pathlib.Path(drivers.__file__).parents
config, directory = drivers.InstanceConfig.parse(sys.argv[1]), pathlib.Path(sys.argv[2])
if engine := sys.argv[3]:
    driver = containers.ContainerDriver(engine, config.machine, directory)
else:
    driver = processes.ProcessDriver(directory)
driver.create(config, {})
driver.start(config)
"""


def start_with_0_7_0(config: InstanceConfig, directory: Path, engine: str = "") -> None:
    """Create and start a container with `engine`, or else a process."""
    with TemporaryDirectory() as sources:
        subprocess.run(["tar", "-xf", RELEASES["0.7.0"], "-C", sources], check=True)
        command = [sys.executable, "-c", _START, config.serialize(), str(directory), engine]
        subprocess.run(command, cwd=sources, env=os.environ | {"PYTHONPATH": sources}, check=True)
