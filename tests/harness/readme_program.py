"""The README's cluster program, adapted to this machine's addresses and a local S3 server."""

from __future__ import annotations

import re
from collections.abc import Sequence

from .paths import ROOT
from .servers.s3_server import S3Server


def read_program(peers: Sequence[str], bucket: str) -> str:
    """Return the program with these three addresses and this bucket."""
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    program: str = re.findall(r"(?s)```python\n(.*?)```", readme)[0]
    for number, address in enumerate(peers, 1):
        program = replace_once(program, f"10.0.0.{number}:7101", address)
    return replace_once(program, "s3://bucket/", f"s3://{bucket}/")


def replace_once(program: str, old: str, new: str) -> str:
    """Replace text that must occur exactly once, so that a changed README fails the test."""
    assert program.count(old) == 1, old
    return program.replace(old, new)


def build_environment(server: S3Server, slack_url: str) -> dict[str, str]:
    """Return the variables that the program needs."""
    return server.build_environment() | {"SLACK_URL": slack_url}
