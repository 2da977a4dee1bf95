"""The CPU time of whole `heroctl` commands, on a local node that they find through server.yaml.

Each figure is that of the command's process alone, with cached bytecode and its output in a pipe.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from random import Random
from typing import Final

from benchmarks.helpers.client_workloads import Measurements
from benchmarks.helpers.cluster import serving
from benchmarks.helpers.scale import scale
from heroctl_core import Client

Settings = Iterator[tuple[str, object]]

SMALL_ROWS: Final = scale(20_000, small=20)
LARGE_ROWS: Final = scale(200, small=2)
_SMALL_ROWS_PER_TRANSACTION: Final = 250
# This is what the installed `heroctl` script does.
_HEROCTL: Final = ("-c", "from heroctl_cli.main import main; main()")


def generate_small_settings() -> Settings:
    """Yield settings whose names and values are not ASCII, and have an emoji."""
    for n in range(SMALL_ROWS):
        name = f"équipe/службы-{n % 50:02}/région-{n % 7}/設定/production/backend/feature-{n:06}"
        yield name, {"title": f"Größe {n} – 設定 🚀", "live": n % 2 == 0, "limits": [n, n * 1.5]}


def generate_large_settings() -> Settings:
    """Yield settings of 100 kB, which consist of many small values."""
    random = Random(1)
    for n in range(LARGE_ROWS):
        value = {f"ключ-{i}": [i, random.randbytes(8).hex(), "设置🚀"] for i in range(2300)}
        yield f"large/{n}", value


def prepare_command(stack: ExitStack) -> Measurements:
    """Compare `setting get` with a Python that only imports what any such command needs."""
    measure = _start_node(stack, iter([("shop/limits", {"orders_per_minute": 120})]), 1)
    ours = partial(measure, *_HEROCTL, "setting", "get", "shop/limits")
    return ours, [partial(measure, "-c", "import click, json, socket")]


def prepare_list(output: str, stack: ExitStack, *, is_large: bool = False) -> Measurements:
    """Compare `setting list` in the format `output` with its JSON output."""
    if is_large:
        measure = _start_node(stack, generate_large_settings(), 1)
    else:
        measure = _start_node(stack, generate_small_settings(), _SMALL_ROWS_PER_TRANSACTION)
    measure_list = partial(measure, *_HEROCTL, "setting", "list", "-o")
    return partial(measure_list, output), [partial(measure_list, "json")]


def _start_node(
    stack: ExitStack, settings: Settings, batch_size: int
) -> Callable[..., dict[str, float]]:
    """Start a node with `settings`, and return a function that measures a Python process."""
    nodes = stack.enter_context(serving(1))
    name = nodes.leader()
    with Client(f"unix:{nodes.socket(name)}") as client:
        commands = [client.settings.put_command(*setting) for setting in settings]
        for start in range(0, len(commands), batch_size):
            client.transaction(commands[start : start + batch_size])
    environment = {
        variable: value
        for variable, value in os.environ.items()
        if not variable.startswith(("HEROCTL_", "PYTHONDONTWRITEBYTECODE"))
    }
    environment["HEROCTL_CONFIG"] = str(nodes.folder / f"{name}.yaml")

    def measure(*arguments: str) -> dict[str, float]:
        before_s = _read_children_cpu_s()
        command = [sys.executable, *arguments]
        subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True)
        return {"value": (_read_children_cpu_s() - before_s) * 1000}

    measure(*_HEROCTL, "setting", "list", "--prefix", "none/", "-o", "yaml")  # Cache the bytecode.
    return measure


def _read_children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
