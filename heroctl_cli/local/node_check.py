"""Ask the node that runs with a server.yaml whether it could reload that file."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.load import list_unset_keys, load_socket_path
from heroctl_core.config.model import DEFAULT_CONFIG_FILE, RUN_SOCKET
from heroctl_core.errors import ConfigError, HeroctlError, Unreachable

from ..cluster import connection
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import ConfigCheckJson

_TIMEOUT_S: Final = 10.0


def request_check(path: Path) -> ConfigCheckJson | None:
    """Return the result of the node that runs with `path`, or None if no such node responds."""
    try:
        sockets = [load_socket_path(path)]
    except ConfigError:
        return None  # The local check reports this together with all other errors.
    if _is_same_file(path, DEFAULT_CONFIG_FILE):
        sockets.append(RUN_SOCKET)  # The edit may move the socket, which needs a restart.
    addresses = [f"unix:{socket}" for socket in dict.fromkeys(sockets)]
    try:
        with connection.connect_to_first_reachable(addresses, timeout_s=_TIMEOUT_S) as client:
            result = TypedApi(client).check_config_file()
    except Unreachable:
        return None
    except HeroctlError as error:
        output.print_notice(f"the running node did not check the file: {error.message}")
        return None
    is_own_file = result["file"] is not None and _is_same_file(path, Path(result["file"]))
    return result if is_own_file else None


def _is_same_file(path: Path, other: Path) -> bool:
    with suppress(OSError):
        return path.samefile(other)
    return False


def require_reloadable(path: Path, result: ConfigCheckJson) -> str | None:
    """Raise ConfigError if the node could not reload `path`, or return a warning to restart it.

    A variable that only this command has is not an error. systemd gives a new variable of the unit
    to the check of a reload, but to the node only at its next start.
    """
    if result["error"] is None:
        return None
    keys = result["unset_keys"]
    if keys and set(keys).isdisjoint(list_unset_keys(path)):
        return (
            "a restart is needed: the running node does not have the variables in "
            f"{', '.join(keys)}, so it cannot reload the file; give them to the service first"
        )
    raise ConfigError(
        f"the running node cannot reload its configuration: {result['error']}", hint=result["hint"]
    )
