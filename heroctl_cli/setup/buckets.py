"""Find the bucket for every command that reads backups.

`bucket_routes.py` puts the possible settings in order, and this module takes the first that work.
If none do, it returns the best ones, so that the command's own request reports the cause.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import click

from heroctl_core.backup.naming.names import parse_archive_name
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.base.redaction import redact
from heroctl_core.config.aws_defaults import AwsDefaults
from heroctl_core.config.destinations import format_destination
from heroctl_core.config.model import Config, Storage
from heroctl_core.errors import ObjectMissing, StorageDenied, StorageError

from ..cluster.local_arguments import load_aws_defaults
from ..terminal import output
from .bucket_routes import get_endpoint, identify_connection, list_node_routes, list_url_routes
from .destination import BucketOptions, ask_for_access_key, hide_personal_aws_settings

# It makes a small request of the kind that the command needs, and raises StorageError.
Probe = Callable[[BackupStorage], object]


class _Attempt(NamedTuple):
    route: Storage
    error: StorageError | None


def find_any_snapshot(storage: BackupStorage) -> str:
    """Return the name of one snapshot. This is the probe of a command that only lists."""
    for listed in storage.list():
        if parse_archive_name(listed.name):
            return listed.name
    raise ObjectMissing(f"{storage.name} has no snapshots")


def check_readable(storage: BackupStorage) -> None:
    """Raise StorageError unless there is a snapshot, and the key may read it."""
    storage.head(find_any_snapshot(storage))


def find_bucket(
    named: Storage,
    options: BucketOptions,
    sources: Sequence[Sequence[Storage]],
    probe: Probe = check_readable,
) -> Storage:
    """Complete a URL and its options from `sources`, the destinations of the node and the kits.

    On a terminal, ask for an access key if no option gives one and none that works is found.
    """
    if named.type != "s3":
        return named
    found = _find_shell_defaults()
    shell = found or AwsDefaults()
    routes = list_url_routes(named, options, sources, shell)
    has_key = named.access_key_id is not None
    may_ask = not (has_key or options.uses_role) and sys.stdin.isatty()
    may_hide = has_key and found != AwsDefaults() and _is_independent_of_shell(routes[0], shell)
    if len(routes) == 1 and not (may_ask or may_hide):
        return routes[0]
    route, error = _try_routes(routes, shell, probe)
    if may_ask and isinstance(error, StorageDenied):
        output.print_notice(error.message)
        return find_bucket(ask_for_access_key(named), options, sources, probe)
    if may_hide and error is not None:
        _hide_shell_if_that_helps(route, probe)
    return route


def find_node_bucket(storage: Storage, data_dir: Path) -> Storage:
    """Complete one of a node's destinations with the AWS settings of the node's own process."""
    if storage.type != "s3" or (node := load_aws_defaults(data_dir)) is None:
        return storage
    shell = _find_shell_defaults() or AwsDefaults()
    routes = list_node_routes(storage, node, shell)
    return routes[0] if len(routes) == 1 else _try_routes(routes, shell, find_any_snapshot).route


def find_node_buckets(config: Config, data_dir: Path) -> Config:
    """Return `config` with each destination completed as in `find_node_bucket`."""
    storages = tuple(find_node_bucket(storage, data_dir) for storage in config.backup.storage)
    return replace(config, backup=replace(config.backup, storage=storages))


def list_overridden_buckets(named: Storage, chosen: Storage) -> list[Storage]:
    """Return the bucket at the shell's endpoint, if it was not chosen although it has snapshots.

    The kit may be from before a move to that endpoint, so a recovery must read both.
    """
    shell = _find_shell_defaults() if named.type == "s3" else None
    if shell is None or get_endpoint(named, shell) in ("", get_endpoint(chosen, shell)):
        return []
    route = replace(shell.apply(named), region=named.region)
    return [] if _try_route(route, find_any_snapshot).error else [route]


def _find_shell_defaults() -> AwsDefaults | None:
    from heroctl_core.backup.storage.s3_client import find_aws_defaults  # This import is slow.

    return find_aws_defaults()


def _try_routes(routes: Sequence[Storage], shell: AwsDefaults, probe: Probe) -> _Attempt:
    """Return the first attempt that works, or else the most telling one."""
    endpoint = get_endpoint(routes[0], shell)
    failures: list[_Attempt] = []
    for route in routes:
        if any(_rules_out(failure, route, shell) for failure in failures):
            continue
        attempt = _try_route(route, probe)
        if attempt.error is not None:
            failures.append(attempt)
            continue
        if (other := get_endpoint(route, shell)) != endpoint:
            place = f"{format_destination(route)} at {other or 'AWS'}"
            output.warn(redact(f"reading {place} instead of {endpoint}: {failures[0].error}"))
        return attempt
    # An emptied bucket may keep former versions, so prefer a route that has reached it.
    for failure in failures:
        is_same_store = get_endpoint(failure.route, shell) == endpoint
        if is_same_store and isinstance(failure.error, ObjectMissing):
            return failure
    return failures[0]


def _try_route(route: Storage, probe: Probe) -> _Attempt:
    from heroctl_core.node.backups.doctor import INTERACTIVE_RETRY_POLICY  # This import is slow.

    try:
        probe(open_storage(route, INTERACTIVE_RETRY_POLICY))
    except StorageError as error:
        return _Attempt(route, error)
    return _Attempt(route, None)


def _rules_out(failure: _Attempt, route: Storage, shell: AwsDefaults) -> bool:
    """Check whether `route` would fail too. Another key or region helps only after a refusal."""
    is_same = identify_connection(failure.route, shell) == identify_connection(route, shell)
    return is_same and not isinstance(failure.error, StorageDenied)


def _is_independent_of_shell(route: Storage, shell: AwsDefaults) -> bool:
    """Check whether `route` leads to the same provider without the personal AWS settings."""
    # With a broken profile, boto3 does not report the endpoint of a variable either.
    has_variable = any(name.startswith("AWS_ENDPOINT_URL") for name in os.environ)
    return bool(get_endpoint(route)) or not (shell.endpoint_url or has_variable)


def _hide_shell_if_that_helps(route: Storage, probe: Probe) -> None:
    """Keep a missing profile or an unrelated CA from stopping a command that needs neither."""
    with ExitStack() as hidden:
        hidden.enter_context(hide_personal_aws_settings())
        if _try_route(route, probe).error is None:
            click.get_current_context().with_resource(hidden.pop_all())
