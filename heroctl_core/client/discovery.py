"""Which cluster a program means that names no address: the same one as the command line.

Order: HEROCTL_ADDR, HEROCTL_CONTEXT, then the unix socket of the node on this machine. A token
comes from HEROCTL_TOKEN or HEROCTL_TOKEN_FILE, and from HEROCTL_CACERT who signed the certificates
of the nodes.

The clusters that a user works with have names in ~/.config/heroctl/config.yaml:

    contexts:
      shop:
        addr: https://10.20.0.11:7100,https://10.20.0.12:7100
        token_file: shop.token
        ca_file: shop-ca.crt

A context is whole: a token of the environment may be that of another cluster and is not sent there.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Final

from ..base.formatting import did_you_mean
from ..errors import ConfigError, FileFault, UsageError
from . import local_socket
from .dialing import ClientTls

_LOCAL_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Context:
    """How to reach one cluster. Paths count from the folder of the file."""

    addr: str
    token_file: Path | None = None
    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None

    @property
    def tls(self) -> ClientTls:
        """The files for connections over TLS."""
        return ClientTls(self.ca_file, self.cert_file, self.key_file)


def config_file() -> Path:
    """Where the contexts are."""
    folder = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    return Path(folder) / "heroctl" / "config.yaml"


def chosen(name: str) -> Context:
    """The context of that name; UsageError naming those that there are."""
    known = contexts(config_file())
    if name not in known:
        allowed = f"allowed: {', '.join(known)}" if known else "there is none"
        raise UsageError(f"context {name!r} is not in {config_file()}; {allowed}")
    return known[name]


def contexts(path: Path) -> dict[str, Context]:
    """All contexts of a file by name, none when there is no file; ConfigError for mistakes."""
    from ..config.documents import text_of, values_of

    if not path.exists():
        return {}
    text = text_of(path)
    found = list(values_of(text, name=str(path)))
    told = found[0] if len(found) == 1 and isinstance(found[0], dict) else {}
    contexts = told.get("contexts")
    if set(told) != {"contexts"} or not isinstance(contexts, dict):
        raise ConfigError(f"{path}:1: must have the key contexts, a map by name, and no other")
    try:
        return {name: _context_in(name, given) for name, given in contexts.items()}
    except _Mistake as mistake:
        raise ConfigError(f"{path}:{_line(text, mistake.keys)}: {mistake}") from mistake


class _Mistake(ValueError):
    """What is wrong in a context, and the keys that lead there."""

    def __init__(self, what: str, *keys: str) -> None:
        super().__init__(f"context {keys[0]}{what}")
        self.keys = ("contexts", *keys)


def _line(text: str, keys: tuple[str, ...]) -> int:
    from ..config.documents import read_documents

    return read_documents(text, name="")[0].place(keys)[0]


def _context_in(name: str, given: object) -> Context:
    allowed = [field.name for field in fields(Context)]
    if not isinstance(given, dict) or not isinstance(given.get("addr"), str):
        raise _Mistake(" needs addr, as in https://HOST:7100", name)
    for key, value in given.items():
        if key not in allowed:
            meant = did_you_mean(key, allowed)
            raise _Mistake(f": unknown key {key}{meant}; allowed: {', '.join(allowed)}", name, key)
        if not isinstance(value, str):
            raise _Mistake(f": {key} must be text", name, key)
    folder = config_file().parent
    paths = {k: folder / Path(str(v)).expanduser() for k, v in given.items() if k != "addr"}
    return Context(str(given["addr"]), **paths)


@dataclass(frozen=True, slots=True)
class Found:
    """A cluster, and what it is shown."""

    addresses: Sequence[str]
    token: str | None = field(default=None, repr=False)
    token_file: Path | None = None
    tls: ClientTls = field(default_factory=ClientTls)


def found() -> Found:
    """The cluster that the environment names, or that of the node on this machine."""
    if addr := os.environ.get("HEROCTL_ADDR"):
        given = os.environ.get("HEROCTL_TOKEN")
        return Found(parts(addr), given and token(), _path_from("HEROCTL_TOKEN_FILE"), tls())
    if name := os.environ.get("HEROCTL_CONTEXT"):
        context = chosen(name)
        return Found(parts(context.addr), None, context.token_file, context.tls)
    tried: list[str] = []
    for path in sockets():  # one after the other: the last ones need a configuration
        tried.append(f"unix:{path}")
        with suppress(OSError):
            local_socket.connect(path, _LOCAL_S).close()
            return Found(tried[-1:])
    return Found(tried)


def named(
    addresses: str | Iterable[str] | None,
    token: str | None,
    token_file: str | Path | None,
    tls_files: tuple[str | Path | None, str | Path | None, str | Path | None],
) -> Found:
    """The cluster that a program names. What it leaves out comes from the environment only when
    the cluster does: a token may be that of another one."""
    here = ClientTls(named_in="ca_file")
    other = found() if addresses is None else Found(parts(addresses), tls=here)
    if token is not None or token_file is not None:
        file = None if token_file is None else Path(token_file)
        other = replace(other, token=token, token_file=file)
    if any(tls_files):
        ca, cert, key = (None if file is None else Path(file) for file in tls_files)
        other = replace(other, tls=ClientTls(ca, cert, key, named_in="ca_file"))
    return other


def parts(addr: str | Iterable[str]) -> list[str]:
    """The addresses in a text with commas, or in a list."""
    given = addr.split(",") if isinstance(addr, str) else addr
    return [part.strip() for part in given if part.strip()]


def sockets(data_dir: Path | None = None) -> Iterator[Path]:
    """The unix sockets where a node of this machine may be.

    A named data folder or configuration means that node and no other: a command must never reach
    a different cluster because the meant one is down.
    """
    from ..config.model import DEFAULT_CONFIG_FILE, DEFAULT_DATA_DIR, RUN_SOCKET, SOCKET_NAME

    folder = data_dir or _path_from("HEROCTL_DATA_DIR")
    named = _path_from("HEROCTL_CONFIG")
    if folder is not None:
        yield folder / SOCKET_NAME
    elif named is not None:
        yield _configured(named)
    else:
        if RUN_SOCKET.exists():
            yield RUN_SOCKET
        if os.access(DEFAULT_CONFIG_FILE, os.R_OK):
            yield _configured(DEFAULT_CONFIG_FILE)
        yield DEFAULT_DATA_DIR / SOCKET_NAME


def token() -> str | None:
    """The token of the environment, or None."""
    from ..base.secret_files import secret_in

    value = os.environ.get("HEROCTL_TOKEN")
    path = os.environ.get("HEROCTL_TOKEN_FILE")
    if value:
        try:  # containers hand it in with a newline, or with the quotes of an env file
            return secret_in(os.fsencode(value), "HEROCTL_TOKEN")
        except FileFault as error:
            raise ConfigError(error.message, hint=error.hint) from error
    return token_in(Path(path), "HEROCTL_TOKEN_FILE") if path else None


def token_in(path: Path, name: str) -> str:
    """The token in a file, which was named as `name`; ConfigError."""
    from ..base.secret_files import read_secret

    try:
        return read_secret(path)
    except FileFault as error:
        raise ConfigError(f"{name} {error.message}", hint=error.hint) from error


def tls() -> ClientTls:
    """The files of the environment for connections over TLS."""
    names = ("HEROCTL_CACERT", "HEROCTL_CLIENT_CERT", "HEROCTL_CLIENT_KEY")
    ca_file, cert_file, key_file = map(_path_from, names)
    return ClientTls(ca_file, cert_file, key_file)


def _path_from(variable: str) -> Path | None:
    value = os.environ.get(variable)
    return Path(value) if value else None


def _configured(path: Path) -> Path:
    from ..config.load import load

    return load(path).socket_path()
