"""Locate a node's Unix socket without importing PyYAML or the configuration's classes.

Those imports would take a third of a command's time. `scan_socket_path` therefore recognizes the
plain YAML that most files use. It leaves every other file, and every error, to `load_socket_path`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ..base.deferred import LazyPattern

DEFAULT_CONFIG_FILE: Final = Path("/etc/heroctl/server.yaml")
DEFAULT_DATA_DIR: Final = Path("/var/lib/heroctl")
RUN_SOCKET: Final = Path("/run/heroctl/heroctl.sock")
SOCKET_NAME: Final = "heroctl.sock"

# Any other key may be a typo that hides the socket. A test compares these with the model.
_BLOCKS: Final = "cluster node raft api tls secrets limits log backup alerts clusters drill"
_KEYS_BY_BLOCK: Final = {"node": "name data_dir", "api": "listen socket metrics_require_token"}
_SOCKET_KEYS: Final = (("node", "data_dir"), ("api", "socket"))
_FILE_BYTES_MAX: Final = 65_536
_DEPTH_MAX: Final = 8

_QUOTED: Final = r"""'[^']*'|"[^"\\]*\""""
_LINE: Final = LazyPattern(
    r"(?P<indent> *)(?P<dash>- )?(?:(?P<key>\w[\w.-]{0,62}):(?: +|$))?"
    rf"(?P<value>[\w/$](?:[^ :]|:(?=[^ ])| +(?=[^ #]))*|{_QUOTED}|[\[{{][^#]*[\]}}])?"
    r" *(?:(?<= )# .*)?",
    re.ASCII,
)
_WORD: Final = rf"(?:[\w/][\w./:-]*(?<!:)|{_QUOTED})"
_PAIR: Final = rf"(?!socket:|data_dir:)\w[\w.-]{{0,62}}: {_WORD}"
_FLOW: Final = LazyPattern(
    rf"\[(?:{_WORD}(?:, {_WORD})*)?\]|\{{(?:{_PAIR}(?:, {_PAIR})*)?\}}", re.ASCII
)


class _UnusualFile(Exception):
    """The file needs the full parser."""


def choose_socket_path(socket: Path | None, data_dir: Path) -> Path:
    """Return the socket for these values of `api.socket` and `node.data_dir`."""
    if socket is not None:
        return socket
    if data_dir == DEFAULT_DATA_DIR and RUN_SOCKET.parent.is_dir():
        return RUN_SOCKET
    return data_dir / SOCKET_NAME


def scan_socket_path(config_file: Path) -> Path | None:
    """Return the socket of a server.yaml, or None if only `load_socket_path` can tell."""
    try:
        # A pipe could not be read a second time.
        if not config_file.is_file() or config_file.stat().st_size > _FILE_BYTES_MAX:
            return None
        paths = _collect_paths(config_file.read_text(encoding="utf-8-sig"))
    except (OSError, ValueError, _UnusualFile):
        return None
    return choose_socket_path(paths.get("socket"), paths.get("data_dir", DEFAULT_DATA_DIR))


def _collect_paths(text: str) -> dict[str, Path]:
    """Return the values of `socket` and `data_dir`, if they are set."""
    paths = {}
    seen = set()
    for keys, value in _scan_entries(text):
        block = keys[0]
        if len(keys) == 1:
            _require(block in _BLOCKS.split() and not (value and block in _KEYS_BY_BLOCK))
        elif block in _KEYS_BY_BLOCK:
            _require(len(keys) == 2 and keys[1] in _KEYS_BY_BLOCK[block].split())
        _require(keys not in seen or "-" in keys)
        seen.add(keys)
        if keys[-1] in ("socket", "data_dir"):
            path = value[1:-1] if value.startswith(("'", '"')) else value
            _require(keys in _SOCKET_KEYS and path.isascii() and path[:1] == "/")
            _require("$" not in path)
            paths[keys[-1]] = Path(path)
    _require(bool(seen))
    return paths


def _scan_entries(text: str) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield the keys that lead to each entry, with "-" for a list item, and its value's text."""
    levels = [(0, False)]  # The column of each open collection, and whether it is a list.
    keys: list[str] = []
    may_nest = False
    for line in text.removeprefix("---\n").split("\n"):
        _require(line.isprintable())
        if line.lstrip()[:1] in ("", "#"):
            continue
        if (match := _LINE.fullmatch(line)) is None:
            raise _UnusualFile
        indent, dash, key, value = match.groups("")
        _require(bool(key or (dash and value)))
        _require(not value.startswith(("[", "{")) or _FLOW.fullmatch(value) is not None)
        level = (len(indent), bool(dash))  # A list may have the column of its parent.
        if may_nest and level > levels[-1]:
            levels.append(level)
        while levels[-1] > level:
            levels.pop()
        _require(levels[-1] == level and len(levels) < _DEPTH_MAX)
        keys[len(levels) - 1 :] = ["-" if dash else key]
        if dash and key:
            levels.append((len(indent + dash), False))
            keys.append(key)
        may_nest = not value
        yield tuple(keys), value


def _require(is_usual: bool) -> None:
    if not is_usual:
        raise _UnusualFile
