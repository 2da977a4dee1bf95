"""Generate heroctl_core/client/blocking from heroctl_core/client/aio by removing async.

The modules in HANDWRITTEN differ by more than keywords, so each package has its own. Run
scripts/generate after every change in aio/; a test checks that the result is current.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

CLIENT: Final = Path(__file__).resolve().parents[2] / "heroctl_core" / "client"
HANDWRITTEN: Final = ("backend.py", "coordination.py", "groups.py", "locks.py")
REPLACEMENTS: Final = {
    r"async (def|for|with) ": r"\1 ",
    r"\bawait ": "",
    r"\bfrom asyncio import Future\b": "from concurrent.futures import Future",
    r"\bAwaitable\[(\w+)\]": r"\1",
    r"\b(Awaitable, |, Awaitable\b)": "",
    r"\bAsync(Client|Iterator|LocalCopy|Lock)\b": r"\1",
    r"\bcache\.async_cache\b": "cache.blocking_cache",
    r"__a(enter|exit|iter|next)__": r"__\1__",
    r"\bStopAsyncIteration\b": "StopIteration",
    r"\bfor one task\b": "for one thread",
}


def convert_to_blocking(source: str, name: str) -> str:
    """Convert the source of an async module to its blocking equivalent."""
    for pattern, replacement in REPLACEMENTS.items():
        source = re.sub(pattern, replacement, source)
    return f"# Made by scripts/generate from aio/{name}\n{source}"


def generate_modules() -> dict[Path, str]:
    """Return the expected text of each generated module, by path."""
    texts = {
        CLIENT / "blocking" / path.name: convert_to_blocking(
            path.read_text(encoding="utf-8"), path.name
        )
        for path in sorted((CLIENT / "aio").glob("*.py"))
        if path.name not in HANDWRITTEN
    }
    return {path: _format_source(text, path) for path, text in texts.items()}


def _format_source(text: str, path: Path) -> str:
    ruff = Path(sys.executable).with_name("ruff")
    for arguments in (["check", "--select", "I", "--fix-only", "--quiet"], ["format"]):
        command = [str(ruff), *arguments, "--stdin-filename", str(path), "-"]
        text = subprocess.run(command, input=text, text=True, stdout=-1, check=True).stdout
    return text
