#!/usr/bin/env python3
"""Makes heroctl_core/client/blocking from heroctl_core/client/aio: the same calls without async.

What differs in more than words is in the modules of OWN, which each of the two has for itself. Run
it after every change there; a test compares.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

CLIENT: Final = Path(__file__).resolve().parents[1] / "heroctl_core" / "client"
OWN: Final = ("backend.py", "coordination.py")
WORDS: Final = {
    r"async (def|for|with) ": r"\1 ",
    r"\bawait ": "",
    r"\bAwaitable\[(\w+)\]": r"\1",
    r"\b(Awaitable, |, Awaitable\b)": "",
    r"\bAsync(Client|Iterator|LocalCopy|Lock)\b": r"\1",
    r"\bcache\.async_cache\b": "cache.blocking_cache",
    r"__a(enter|exit|iter|next)__": r"__\1__",
    r"\bStopAsyncIteration\b": "StopIteration",
    r"\bfor one task\b": "for one thread",
}


def blocking(source: str, name: str) -> str:
    """The module without async."""
    for pattern, word in WORDS.items():
        source = re.sub(pattern, word, source)
    return f"# Made by scripts/make_blocking.py of aio/{name}\n{source}"


def made() -> dict[Path, str]:
    """Each module of the blocking client, as it must be."""
    texts = {
        CLIENT / "blocking" / path.name: blocking(path.read_text(encoding="utf-8"), path.name)
        for path in sorted((CLIENT / "aio").glob("*.py"))
        if path.name not in OWN
    }
    return {path: _formatted(text, path) for path, text in texts.items()}


def _formatted(text: str, path: Path) -> str:
    ruff = Path(sys.executable).with_name("ruff")
    for order in (["check", "--select", "I", "--fix-only", "--quiet"], ["format"]):
        command = [str(ruff), *order, "--stdin-filename", str(path), "-"]
        text = subprocess.run(command, input=text, text=True, stdout=-1, check=True).stdout
    return text


if __name__ == "__main__":
    for path, text in made().items():
        path.write_text(text, encoding="utf-8")
