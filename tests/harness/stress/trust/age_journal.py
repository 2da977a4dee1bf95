"""The files in which several processes record their reads of the feed."""

from __future__ import annotations

import json
import os
from dataclasses import astuple
from pathlib import Path

from .age_check import AgeSample, ReadKind


def record_sample(directory: Path, sample: AgeSample) -> None:
    """Append a sample to the file of this process. Thread-safe."""
    with (directory / f"{os.getpid()}.jsonl").open("ab", buffering=0) as file:
        file.write(json.dumps(astuple(sample)).encode() + b"\n")


def load_samples(directory: Path) -> list[AgeSample]:
    """Return the samples of all processes, without lines that a kill has cut off."""
    samples = []
    for path in directory.glob("*.jsonl"):
        for line in path.read_bytes().split(b"\n")[:-1]:
            kind, *fields = json.loads(line)
            samples.append(AgeSample(ReadKind(kind), *fields))
    return samples
