"""A single node for bench_call_cost.py, which times a round of calls for each line of its input."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from pydantic import BaseModel

from heroctl_core import Applied, CallStamp, ControlPlane, Extension, TableView, TypedExtension

MODES: Final = {"single": 200, "pipelined": 1000}  # The number of calls in a round.
ROW_TYPES: Final = ("bytes", "dataclasses", "models")
_KEYS: Final = 100


@dataclass
class Visit:
    """A row or a command as a dataclass."""

    name: str
    tags: list[str]
    count: int = 1
    plan: str = "free"


class VisitModel(BaseModel):
    """A row or a command as a pydantic model."""

    name: str
    tags: list[str]
    count: int = 1
    plan: str = "free"


def _add_bytes(rows: TableView, key: bytes, _stamp: CallStamp) -> dict[str, bytes]:
    return {key.decode(): b"%d" % (int(rows.get(key.decode()) or 0) + 1)}


def _add_dataclass(rows: Mapping[str, Visit], visit: Visit, _stamp: CallStamp) -> dict[str, Visit]:
    old = rows.get(visit.name, visit)
    return {visit.name: replace(old, count=old.count + 1)}


def _add_model(
    rows: Mapping[str, VisitModel], visit: VisitModel, _stamp: CallStamp
) -> dict[str, VisitModel]:
    old = rows.get(visit.name, visit)
    return {visit.name: old.model_copy(update={"count": old.count + 1})}


_DATACLASSES: Final = TypedExtension(
    "dataclasses", _add_dataclass, command_type=Visit, row_type=Visit
)
_MODELS: Final = TypedExtension("models", _add_model, command_type=VisitModel, row_type=VisitModel)


def _encode_command(row_type: str, name: str) -> bytes:
    if row_type == "dataclasses":
        return _DATACLASSES.encode_command(Visit(name, ["eu", "trial"]))
    if row_type == "models":
        return _MODELS.encode_command(VisitModel(name=name, tags=["eu", "trial"]))
    return name.encode()


def _time_round_s(cp: ControlPlane, mode: str, row_type: str) -> float:
    """Return the time per call, including the encoding of its command."""
    table = cp.extensions[row_type]
    payloads = (_encode_command(row_type, f"tenant-{n % _KEYS}") for n in range(MODES[mode]))
    started_s = time.perf_counter()
    if mode == "single":
        for payload in payloads:
            table.call(payload)
    else:
        futures = [cp.submit(table.call_command(payload)) for payload in payloads]
        if not all(isinstance(future.result(), Applied) for future in futures):
            raise RuntimeError("a call was rejected")
    return (time.perf_counter() - started_s) / MODES[mode]


if __name__ == "__main__":
    extensions: list[Any] = [Extension("bytes", _add_bytes), _DATACLASSES, _MODELS]
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        ControlPlane.open(data_dir=directory, extensions=extensions) as node,
    ):
        for line in sys.stdin:
            print(_time_round_s(node, *line.split()), flush=True)
