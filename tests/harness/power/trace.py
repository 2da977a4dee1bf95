"""Parse what strace prints with `STRACE`, which gives all text in hexadecimal."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

# A question mark marks a call that some architectures do not have.
_CALLS: Final = (
    *("openat", "write", "pwrite64", "lseek", "ftruncate", "fallocate", "fsync", "fdatasync"),
    *("?rename", "?renameat", "renameat2", "?link", "linkat", "?unlink", "unlinkat", "?rmdir"),
    *("?mkdir", "mkdirat", "?chown", "fchown", "fchownat", "?chmod", "fchmod", "fchmodat"),
    *("setresuid", "clone", "clone3", "?fork", "?vfork"),
)
STRACE: Final = (
    *("strace", "--follow-forks", "--seccomp-bpf", "--quiet=all", "--signal=none"),
    *("--decode-fds=path", "--strings-in-hex=all", f"--string-limit={2**28}"),
    f"--trace={','.join(_CALLS)}",
)
_SUCCESSFUL_CALL: Final = re.compile(r"(\w+)\((.*)\)\s+= (\d+)(<.*)?")
_TEXT: Final = re.compile(r'["<]((?:\\x..)*)[">]')
_UNFINISHED: Final = " <unfinished ...>"


@dataclass(frozen=True, slots=True)
class SystemCall:
    """A successful call. Calls of other threads can lie between the lines `began` and `ended`."""

    thread: int
    name: str
    args: list[str]
    result: int
    result_path: str  # The file of the descriptor that the call returned.
    began: int
    ended: int


def read_calls(trace: Path) -> Iterator[SystemCall]:
    """Yield the successful calls of a trace, in the order in which they ended."""
    unfinished: dict[str, tuple[int, str]] = {}
    with trace.open() as lines:
        for number, line in enumerate(lines):
            thread, text = line.rstrip().split(None, 1)
            began = number
            if text.endswith(_UNFINISHED):
                unfinished[thread] = (number, text.removesuffix(_UNFINISHED))
                continue
            if text.startswith("<... "):
                began, start = unfinished.pop(thread)
                text = start + text.partition("resumed>")[2]
            if match := _SUCCESSFUL_CALL.fullmatch(text):
                name, args, result, file = match.groups("")
                path = decode_path(file)
                yield SystemCall(
                    int(thread), name, args.split(", "), int(result), path, began, number
                )


def decode_bytes(arg: str) -> bytes:
    """Return the content of a string argument, or the path that follows a descriptor."""
    match = _TEXT.search(arg)
    return bytes.fromhex(match[1].replace("\\x", "")) if match else b""


def decode_path(arg: str) -> str:
    return os.fsdecode(decode_bytes(arg))
