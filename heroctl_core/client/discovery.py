"""Find the cluster for a program that gives no address, in the same way as the command line.

The order is HEROCTL_ADDR or HEROCTL_CONTEXT, and then the unix socket of the node on this machine.
The token comes from HEROCTL_TOKEN or HEROCTL_TOKEN_FILE, and the CA from HEROCTL_CACERT.

Users can name their clusters in ~/.config/heroctl/config.yaml:

    contexts:
      shop:
        addr: https://10.20.0.11:7100,https://10.20.0.12:7100
        token_file: shop.token
        ca_file: shop-ca.crt

A context is self-contained. A token from the environment may belong to another cluster, so it is
never sent to a context's cluster.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import field, fields, replace
from pathlib import Path
from typing import Final

from ..base.deferred import dataclass
from ..base.formatting import did_you_mean
from ..base.hidden_values import hide
from ..base.token_text import extract_token
from ..base.user import check_environment_selects_one_cluster, expand_home
from ..errors import ConfigError, FileFault, UsageError
from . import local_socket
from .dialing import ClientTls

_PROBE_TIMEOUT_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class ClusterContext:
    """The connection settings of one named cluster. Paths are relative to the config file."""

    addr: str
    token_file: Path | None = None
    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None

    @property
    def tls(self) -> ClientTls:
        return ClientTls(self.ca_file, self.cert_file, self.key_file)


def get_config_path() -> Path:
    """Return the path of the user's config file, which defines the contexts."""
    directory = os.environ.get("XDG_CONFIG_HOME") or expand_home("~/.config", "set XDG_CONFIG_HOME")
    return Path(directory) / "heroctl" / "config.yaml"


def load_context(name: str) -> ClusterContext:
    """Load the context called `name`, or raise a UsageError that lists the available ones."""
    known = load_contexts(get_config_path())
    if name not in known:
        allowed = f"allowed: {', '.join(known)}" if known else "no contexts are defined"
        raise UsageError(f"context {name!r} is not in {get_config_path()}; {allowed}")
    return known[name]


def load_contexts(path: Path) -> dict[str, ClusterContext]:
    """Load all contexts by name; a missing file has none. Raise ConfigError if it is invalid."""
    from ..config.documents import parse_values, read_text_file

    if not path.exists():
        return {}
    text = read_text_file(path)
    documents = list(parse_values(text, name=str(path)))
    document = documents[0] if len(documents) == 1 and isinstance(documents[0], dict) else {}
    contexts = document.get("contexts")
    if set(document) != {"contexts"} or not isinstance(contexts, dict):
        raise ConfigError(f"{path}:1: must have the key contexts, a map by name, and no other")
    try:
        return {name: _parse_context(name, settings) for name, settings in contexts.items()}
    except _InvalidContext as error:
        raise ConfigError(f"{path}:{_find_config_key_line(text, error.keys)}: {error}") from error


class _InvalidContext(ValueError):
    """An invalid context, with the path of keys to the offending value."""

    def __init__(self, detail: str, *keys: str) -> None:
        super().__init__(f"context {keys[0]}{detail}")
        self.keys = ("contexts", *keys)


def _find_config_key_line(text: str, keys: tuple[str, ...]) -> int:
    from ..config.documents import read_documents

    return read_documents(text, name="")[0].locate(keys)[0]


def _parse_context(name: str, settings: object) -> ClusterContext:
    allowed = [field.name for field in fields(ClusterContext)]
    if not isinstance(settings, dict) or not isinstance(settings.get("addr"), str):
        raise _InvalidContext(" needs addr, as in https://HOST:7100", name)
    for key, value in settings.items():
        if key not in allowed:
            suggestion = did_you_mean(key, allowed)
            raise _InvalidContext(
                f": unknown key {key}{suggestion}; allowed: {', '.join(allowed)}", name, key
            )
        if not isinstance(value, str):
            raise _InvalidContext(f": {key} must be text", name, key)
    directory = get_config_path().parent
    paths = {k: directory / expand_home(str(v)) for k, v in settings.items() if k != "addr"}
    return ClusterContext(str(settings["addr"]), **paths)


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """The addresses of a cluster, and the credentials to present to it."""

    addresses: Sequence[str]
    token: str | None = field(default=None, repr=False)
    token_file: Path | None = None
    tls: ClientTls = field(default_factory=ClientTls)


def discover_settings() -> ConnectionSettings:
    """Return the settings for the cluster in the environment, or else for the local node."""
    check_environment_selects_one_cluster()
    if addr := os.environ.get("HEROCTL_ADDR"):
        token_value = hide(os.environ.get("HEROCTL_TOKEN"))
        return ConnectionSettings(
            split_addresses(addr),
            token_value and read_env_token(),
            _read_path_from_env("HEROCTL_TOKEN_FILE"),
            read_env_tls(),
        )
    if name := os.environ.get("HEROCTL_CONTEXT"):
        context = load_context(name)
        return ConnectionSettings(
            split_addresses(context.addr), None, context.token_file, context.tls
        )
    tried: list[str] = []
    # Iterate lazily, because later candidates require loading a config file.
    for path in find_socket_paths():
        tried.append(f"unix:{path}")
        with suppress(OSError):
            local_socket.connect(path, _PROBE_TIMEOUT_S).close()
            return ConnectionSettings(tried[-1:])
    return ConnectionSettings(tried)


def resolve_settings(
    addresses: str | Iterable[str] | None,
    token: str | None,
    token_file: str | Path | None,
    tls_files: tuple[str | Path | None, str | Path | None, str | Path | None],
) -> ConnectionSettings:
    """Return the connection settings from a client's arguments and the environment.

    If `addresses` is given, no credentials are taken from the environment, because a token found
    there may belong to another cluster.
    """
    default_tls = ClientTls(named_in="ca_file")
    settings = (
        discover_settings()
        if addresses is None
        else ConnectionSettings(split_addresses(addresses), tls=default_tls)
    )
    if token is not None or token_file is not None:
        file = None if token_file is None else Path(token_file)
        settings = replace(settings, token=token, token_file=file)
    if any(tls_files):
        ca, cert, key = (None if file is None else Path(file) for file in tls_files)
        settings = replace(settings, tls=ClientTls(ca, cert, key, named_in="ca_file"))
    return settings


def split_addresses(addr: str | Iterable[str]) -> list[str]:
    """Return the addresses in a comma-separated string or a list, without blanks."""
    if isinstance(addr, str) and addr.startswith("unix:"):
        path = addr.removeprefix("unix:")
        # The path in `cp.address` has a comma if the data directory has one.
        if "," in path and os.path.exists(path):  # noqa: PTH110 (Path.exists can raise.)
            return [addr]
    addresses = addr.split(",") if isinstance(addr, str) else addr
    return [part.strip() for part in addresses if part.strip()]


def find_socket_paths(data_dir: Path | None = None) -> Iterator[Path]:
    """Yield the paths where the unix socket of a local node may be.

    An explicit data directory or config file selects only that node. A command must never reach a
    different cluster because the intended one is down.
    """
    from ..config.socket_path import DEFAULT_CONFIG_FILE, DEFAULT_DATA_DIR, RUN_SOCKET, SOCKET_NAME

    directory = data_dir or _read_path_from_env("HEROCTL_DATA_DIR")
    config_path = _read_path_from_env("HEROCTL_CONFIG")
    if directory is not None:
        yield directory / SOCKET_NAME
    elif config_path is not None:
        yield _load_socket_path_from_config(config_path)
    else:
        if RUN_SOCKET.exists():
            yield RUN_SOCKET
        if os.access(DEFAULT_CONFIG_FILE, os.R_OK):
            yield _load_socket_path_from_config(DEFAULT_CONFIG_FILE)
        yield DEFAULT_DATA_DIR / SOCKET_NAME


def read_env_token() -> str | None:
    """Return the token from HEROCTL_TOKEN or HEROCTL_TOKEN_FILE, or None."""
    from ..base.files.secret_files import parse_secret

    value = hide(os.environ.get("HEROCTL_TOKEN"))
    path = os.environ.get("HEROCTL_TOKEN_FILE")
    if value:
        try:  # Containers may pass it with a newline, or with the quotes of an env file.
            return extract_token(parse_secret(os.fsencode(value), "HEROCTL_TOKEN"))
        except FileFault as error:
            raise ConfigError(error.message, hint=error.hint) from error
    return read_token_file(Path(path), "HEROCTL_TOKEN_FILE") if path else None


def read_token_file(path: Path, name: str) -> str:
    """Read a token file, or raise a ConfigError that mentions the setting `name`."""
    from ..base.files.secret_files import read_secret

    try:
        return extract_token(read_secret(path))
    except FileFault as error:
        raise ConfigError(f"{name} {error.message}", hint=error.hint) from error


def read_env_tls() -> ClientTls:
    """Return the TLS files that the environment variables specify."""
    names = ("HEROCTL_CACERT", "HEROCTL_CLIENT_CERT", "HEROCTL_CLIENT_KEY")
    ca_file, cert_file, key_file = map(_read_path_from_env, names)
    return ClientTls(ca_file, cert_file, key_file)


def _read_path_from_env(variable: str) -> Path | None:
    value = os.environ.get(variable)
    return Path(value) if value else None


def _load_socket_path_from_config(path: Path) -> Path:
    from ..config.socket_path import scan_socket_path

    if socket_path := scan_socket_path(path):
        return socket_path
    from ..config.load import load_socket_path

    return load_socket_path(path)
