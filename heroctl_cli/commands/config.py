"""`heroctl config`: validate and show server.yaml, and share its backup and alert settings.

A node's effective configuration has two sources. Its own settings come from server.yaml and the
environment. The shared configuration is the `backup` and `alerts` blocks that the cluster stores as
one sealed row. It travels in the backups, so that a recovery needs only the key and the bucket.
A node's own settings take precedence (`config/shared.py`, `apply_shared_config`).

- `check` and `show` need no running node. They read server.yaml and the data directory's copy of
  the shared configuration.
- `check` also reads the key and TLS files, or it would accept a configuration that cannot start.
  It asks a running node to check too, because root can read files that the service cannot.
- `share` and `show --shared` use the Unix socket of the local node.
- `share` replaces the whole shared configuration, so it refuses a file that omits a current
  setting. A file with only a new schedule would otherwise turn backups off and drop their
  destinations.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from heroctl_core import Client
from heroctl_core.base.addresses import describe_loopback_alias
from heroctl_core.base.clock import SystemClock, rfc3339
from heroctl_core.base.formatting import format_age
from heroctl_core.base.redaction import HIDDEN, redact
from heroctl_core.base.schedule import Schedule
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.flatten import flatten_config, to_json_tree, to_json_value
from heroctl_core.config.keys import build_json_schema
from heroctl_core.config.load import (
    LoadedConfig,
    collect_config_warnings,
    load_socket_path,
    load_with_origins,
)
from heroctl_core.config.model import SHARED_BLOCKS, Config
from heroctl_core.config.shared import describe_overrides, extract_shared_config, serialize_blocks
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import ArchiveError, HeroctlError, NotFound, Unreachable, UsageError
from heroctl_core.node.keys.files import find_missing_key
from heroctl_core.node.keys.loading import read_credentials
from heroctl_core.recovery.shared_config import read_stored_shared_config

from ..cluster import connection
from ..local import node_check, this_machine
from ..local.this_machine import config_option
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import SharedBlocksJson, SharedConfigJson

_SHARE_TIMEOUT_S: Final = 120.0  # The node tests the new destinations first.
# A recovery kit needs these settings to reach a destination, so a change to one outdates the kit.
_KIT_DESTINATION_KEYS: Final = (
    "path",
    "bucket",
    "prefix",
    "provider",
    "endpoint_url",
    "region",
    "ca_file",
    "addressing_style",
    "proxy_url",
)

_OriginRow = tuple[str, Any, str]  # The key, value and origin that `show --origin` prints.


@click.command(
    "check",
    help="Validate server.yaml and report each error with its location. Also reads the key and TLS "
    "files that it refers to. A node that runs with this file checks it too, with its own user and "
    "environment.",
)
@config_option
@output.add_output_option
def _check_config(path: Path) -> None:
    node_result = node_check.request_check(path)
    # Only the node can tell whether the service has a variable that this command does not have.
    loaded = load_with_origins(path, allow_unset=node_result is not None)
    for warning in loaded.warnings:
        output.warn(warning)
    # A key file that was overwritten would otherwise go unnoticed until the next start.
    if key_error := find_missing_key(loaded.config):
        raise key_error
    config = this_machine.add_shared_config(loaded.config)
    for key in (*config.backup.encryption_key_file, config.secrets.key_file):
        if key is not None:
            load_key_file(key)
    credentials = read_credentials(config, SystemClock())
    warnings = [*credentials.warnings] if credentials else []
    warnings += filter(None, map(describe_loopback_alias, (config.raft.listen, config.api.listen)))
    warnings += [text for text in collect_config_warnings(config) if text not in loaded.warnings]
    warnings += _describe_overridden_shared_settings(loaded.config)
    warnings += node_result["warnings"] if node_result else []
    for warning in warnings:
        output.warn(warning)
    if node_result and (restart_warning := node_check.require_reloadable(path, node_result)):
        output.warn(restart_warning)
        warnings.append(restart_warning)
    result: dict[str, Any] = {"file": os.fspath(path), "warnings": [*loaded.warnings, *warnings]}
    lines = [f"{path}: ok"]
    if config.backup.enabled:
        schedule = Schedule(config.backup.schedule, config.backup.timezone)
        next_runs = [
            rfc3339(t) for t in islice(schedule.iter_due_after(SystemClock().time_ms()), 5)
        ]
        result["backups"] = {"words": schedule.describe(), "next_at": next_runs}
        jitter_s = config.backup.jitter_s
        # The exact delay depends on the cluster id.
        jitter_note = f", each up to {format_age(jitter_s)} later" if jitter_s else ""
        lines.append(f"backups {schedule.describe()}, next {', '.join(next_runs)}{jitter_note}")
    else:
        output.print_notice("automatic backups are off: backup.enabled is not true")
    output.print_result(result, text=lambda: output.print_line("\n".join(lines)))


def _describe_overridden_shared_settings(config: Config) -> list[str]:
    """Name the shared settings that the node's own configuration displaces."""
    if not config.cluster.shared:
        return []
    try:
        shared = read_stored_shared_config(config, config.node.data_dir)
        return [] if shared is None else describe_overrides(config, shared)
    except HeroctlError:  # `add_shared_config` has already reported the unusable copy.
        return []


@click.command(
    "show", help="Show the effective configuration, including defaults. Secrets are hidden."
)
@config_option
@click.option("--origin", is_flag=True, help="Show where each value comes from.")
@click.option(
    "--shared", is_flag=True, help="Show the shared configuration, as read from the local node."
)
@output.add_output_option
@click.pass_context
def _show_config(context: click.Context, path: Path, *, origin: bool, shared: bool) -> None:
    if shared:
        if origin:
            raise UsageError("--origin and --shared cannot be used together")
        with _connect_to_local_node(context, path) as client:
            result = _print_and_remove_warnings(TypedApi(client).get_shared_config())
        # The text form leaves out the members, so that `config share` accepts it.
        blocks = {name: result[name] for name in SHARED_BLOCKS}
        output.print_result(result, text=lambda: output.print_result(blocks))
        return
    loaded = _load_effective_config(path)
    if origin:
        rows = [
            _build_config_path_row(context, path),
            *_list_environment_rows(),
            *_list_config_value_rows(loaded),
        ]
        output.print_result(
            [dict(zip(("key", "value", "origin"), row, strict=True)) for row in rows],
            text=lambda: output.print_table(["KEY", "VALUE", "ORIGIN"], rows),
        )
    else:
        output.print_result(to_json_tree(loaded.config))


def _load_effective_config(path: Path) -> LoadedConfig:
    """Load server.yaml and add the values, and their origin, of the shared configuration."""
    # A variable that only the service has must not make this command fail.
    loaded = load_with_origins(path, allow_unset=True)
    config = this_machine.add_shared_config(loaded.config)
    own = dict(flatten_config(loaded.config))
    shared = {
        key: "shared configuration"
        for key, value in flatten_config(config)
        if key not in own or own[key] != value
    }
    return replace(loaded, config=config, origins={**loaded.origins, **shared})


@click.command(
    "share",
    help="Set the backup and alerts blocks of all nodes from FILE. Run it on a node of the "
    "cluster. FILE must name every setting that config show --shared prints.",
)
@click.argument("file", type=click.Path(path_type=Path))
@config_option
@output.add_output_option
@click.pass_context
def _share_config(context: click.Context, file: Path, path: Path) -> None:
    loaded = load_with_origins(file, is_shared=True)
    blocks = serialize_blocks(extract_shared_config(loaded.config, str(file)), with_secrets=True)
    for warning in loaded.warnings:
        output.warn(warning)
    with _connect_to_local_node(context, path) as client:
        current = _fetch_shared_blocks(client)
        omitted = _list_omitted_settings(current, loaded.config)
        # Scripts that share a file after `init` may not know that it turns restore tests on.
        has_tests_from_init = current["backup"].get("test_restore") == {"enabled": True}
        if has_tests_from_init and "backup.test_restore" in omitted:
            omitted.remove("backup.test_restore")
            if loaded.config.backup.enabled and loaded.config.backup.storage:
                blocks["backup"]["test_restore"] = {"enabled": True}
        if omitted:
            raise UsageError(
                f"{file} replaces the whole shared configuration, but omits {', '.join(omitted)}",
                hint="start from the output of heroctl config show --shared; to remove a setting, "
                "give its default, such as false, [] or null",
            )
        api = TypedApi(client.within(_SHARE_TIMEOUT_S))
        result = _print_and_remove_warnings(api.put_shared_config(blocks))
    _warn_about_missing_directories(loaded.config)
    if is_kit_outdated := _list_kit_destinations(current) != _list_kit_destinations(result):
        output.warn(
            "the recovery kit is outdated, because the destinations have changed: replace it with "
            "heroctl key kit FILE"
        )
    members = ", ".join(result["members"]) or "this node"
    output.print_result(
        {**result, "is_kit_outdated": is_kit_outdated},
        text=lambda: output.print_line(f"shared {file} with {members}"),
    )


def _list_omitted_settings(current: SharedBlocksJson, replacement: Config) -> list[str]:
    """Return the keys of the current shared configuration that its replacement does not name."""
    keys = [f"backup.{key}" for key in current["backup"]]
    keys += ["alerts"] if current["alerts"] else []
    return [key for key in keys if key not in replacement._named_keys]


def _warn_about_missing_directories(config: Config) -> None:
    """Warn about each destination whose path may be mistyped, or on a disk that is not mounted."""
    for storage in config.backup.storage:
        # Unlike Path.is_dir, this does not raise if a parent directory is inaccessible.
        if storage.path is not None and not os.path.isdir(storage.path):  # noqa: PTH112
            output.warn(
                f"{storage.name}: directory {storage.path} does not exist or is inaccessible; "
                "mount its disk, or, if the directory is new, create it on every node"
            )


def _connect_to_local_node(context: click.Context, path: Path) -> Client:
    """Connect to the Unix socket of the local node, which alone serves the shared configuration."""
    try:
        if context.get_parameter_source("path") is not ParameterSource.COMMANDLINE:
            return connection.connect_to_local_node()
        socket = load_socket_path(path)
        return connection.connect_to_first_reachable([f"unix:{socket}"])
    except Unreachable as error:
        error.hint = (
            "this command works only on the machine of a running node; "
            "select its server.yaml with --config FILE or HEROCTL_CONFIG"
        )
        raise


def _fetch_shared_blocks(client: Client) -> SharedBlocksJson:
    try:
        return TypedApi(client).get_shared_config()
    except (NotFound, ArchiveError):  # One that the node cannot decrypt is not in effect.
        return {"backup": {}, "alerts": [], "members": {}}


def _list_kit_destinations(shared: SharedBlocksJson) -> set[tuple[str | None, ...]]:
    """Return what a recovery kit says about each destination of a shared configuration."""
    return {
        tuple(map(entry.get, _KIT_DESTINATION_KEYS))
        for entry in shared["backup"].get("storage", ())
    }


def _print_and_remove_warnings(shared: SharedConfigJson) -> SharedBlocksJson:
    for warning in shared["warnings"]:
        output.warn(warning)
    return {"backup": shared["backup"], "alerts": shared["alerts"], "members": shared["members"]}


def _build_config_path_row(context: click.Context, path: Path) -> _OriginRow:
    source = context.get_parameter_source("path")
    origins = {
        ParameterSource.COMMANDLINE: "flag",
        ParameterSource.ENVIRONMENT: "environment HEROCTL_CONFIG",
    }
    return "--config", str(path), origins.get(source, "default") if source else "default"


def _list_environment_rows() -> Iterator[_OriginRow]:
    """Yield a row for each HEROCTL_* environment variable, with secrets hidden."""
    for name, value in sorted(os.environ.items()):
        if name.startswith("HEROCTL_") and name != "HEROCTL_CONFIG":
            yield name, HIDDEN if name == "HEROCTL_TOKEN" else redact(value), "environment"


def _list_config_value_rows(loaded_config: LoadedConfig) -> Iterator[_OriginRow]:
    for key, value in flatten_config(loaded_config.config):
        origin = loaded_config.origins.get(key) or loaded_config.origins.get(key.replace("[0]", ""))
        yield key, to_json_value(value), origin or "default"


@click.command("schema", help="Print the JSON Schema of server.yaml.")
def _print_config_schema() -> None:
    click.echo(json.dumps(build_json_schema(), indent=2))


command = click.Group(
    "config",
    help="Validate, show and share the server configuration (server.yaml).",
    commands=[_check_config, _print_config_schema, _share_config, _show_config],
)
