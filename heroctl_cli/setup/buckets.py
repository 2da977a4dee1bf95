"""Find the bucket for every command that reads backups.

`bucket_routes.py` puts the possible settings in order, and this module takes the first that work.
If none do, it returns the best ones, so that the command's own request reports the cause.

The shell's AWS settings may name another endpoint than the recorded one. Commands that report on a
whole destination read only the recorded one, and warn. The shell's endpoint is also used:

- by `recover --data-dir`, which reads both, because the backups may have moved since the kit;
- for a snapshot's URL that fails at an endpoint that neither server.yaml nor the shared
  configuration names;
- if a server took its endpoint from its own AWS settings, and the bucket cannot be listed there.

A store other than AWS may reject the region that a node took from AWS_REGION. `heroctl key kit`
records us-east-1 if only that works. If the store is unreachable, the kit records the node's
region, and a recovery tries both.
"""

from __future__ import annotations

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
from heroctl_core.backup.storage.s3_errors import needs_mfa_code
from heroctl_core.base.redaction import redact
from heroctl_core.config.aws_defaults import AwsDefaults, read_aws_variables
from heroctl_core.config.destinations import format_destination
from heroctl_core.config.model import Config, Storage
from heroctl_core.errors import ObjectMissing, StorageDenied, StorageError

from ..local.arguments import load_aws_defaults
from ..terminal import output
from .bucket_routes import (
    get_endpoint,
    identify_connection,
    list_fallback_region_routes,
    list_node_routes,
    list_url_routes,
)
from .destination import BucketOptions, ask_for_access_key, hide_personal_aws_settings

# A probe makes a small request of the kind that the command needs, and raises StorageError.
Probe = Callable[[BackupStorage], object]


class _Attempt(NamedTuple):
    route: Storage
    error: StorageError | None


def check_listable(storage: BackupStorage) -> None:
    """Raise StorageError unless the key may list the destination, which may be empty."""
    next(iter(storage.list()), None)


def _find_any_snapshot(storage: BackupStorage) -> str:
    for listed in storage.list():
        if parse_archive_name(listed.name):
            return listed.name
    raise ObjectMissing(f"{storage.name} has no snapshots")


def check_readable(storage: BackupStorage) -> None:
    """Raise StorageError unless there is a snapshot, and the key may read it."""
    storage.head(_find_any_snapshot(storage))


def find_bucket(
    named: Storage,
    options: BucketOptions,
    sources: Sequence[Sequence[Storage]],
    probe: Probe = check_readable,
    *,
    may_change_endpoint: bool = False,
) -> Storage:
    """Complete a URL and its options from `sources`, the destinations of the node and the kits.

    On a terminal, ask for an access key if no option gives one and none that works is found.
    With `may_change_endpoint`, try the shell's endpoint if a recorded one fails. A command that
    reports on a whole destination must not, because a copy elsewhere would hide its loss.
    """
    if named.type != "s3":
        return named
    if not may_change_endpoint:  # Otherwise, the attempts show which endpoint is used.
        shell = _find_shell_defaults() or read_aws_variables()
        route = list_url_routes(named, options, sources, shell)[0]
        _warn_if_endpoint_is_unused(route, get_endpoint(named, shell), shell)
    return _choose_route(named, options, sources, probe, may_change_endpoint=may_change_endpoint)


def _choose_route(
    named: Storage,
    options: BucketOptions,
    sources: Sequence[Sequence[Storage]],
    probe: Probe,
    *,
    may_change_endpoint: bool,
) -> Storage:
    found = _find_shell_defaults()
    shell = found or read_aws_variables()
    routes = list_url_routes(
        named, options, sources, shell, may_change_endpoint=may_change_endpoint
    )
    has_key = named.access_key_id is not None
    may_ask = not (has_key or options.uses_role) and sys.stdin.isatty()
    needs_shell = get_endpoint(routes[0]) != get_endpoint(routes[0], shell)
    may_hide = has_key and found != AwsDefaults() and not needs_shell
    if len(routes) == 1 and not (may_ask or may_hide):
        return routes[0]
    route, error = _try_routes(routes, shell, probe)
    if may_ask and isinstance(error, StorageDenied) and not needs_mfa_code(error):
        output.print_notice(error.message)
        named = ask_for_access_key(named)
        return _choose_route(
            named, options, sources, probe, may_change_endpoint=may_change_endpoint
        )
    if may_hide and error is not None:
        _hide_shell_if_that_helps(route, probe)
    return route


def find_node_bucket(storage: Storage, data_dir: Path) -> Storage:
    """Complete one of a node's destinations with the AWS settings of the node's own process."""
    if storage.type != "s3" or (node := load_aws_defaults(data_dir)) is None:
        return storage
    shell = _find_shell_defaults() or AwsDefaults()
    routes = list_node_routes(storage, node, shell)
    return routes[0] if len(routes) == 1 else _try_routes(routes, shell, check_listable).route


def find_node_buckets(config: Config, data_dir: Path) -> Config:
    """Return `config` with each destination completed as in `find_node_bucket`."""
    storages = tuple(find_node_bucket(storage, data_dir) for storage in config.backup.storage)
    return replace(config, backup=replace(config.backup, storage=storages))


def replace_rejected_region(storage: Storage, node: AwsDefaults) -> Storage:
    """Return `storage` with the fallback region if its store is seen to accept only that."""
    fallbacks = list_fallback_region_routes(storage)
    if storage.region != node.region or fallbacks in ([], [storage]):
        return storage
    return _try_routes([storage, *fallbacks], AwsDefaults(), check_listable).route


def list_overridden_buckets(named: Storage, chosen: Storage) -> list[Storage]:
    """Return the bucket at the shell's endpoint, if it was not chosen although it has snapshots.

    The kit may be from before a move to that endpoint, so a recovery must read both.
    """
    shell = _find_shell_defaults() if named.type == "s3" else None
    if shell is None or get_endpoint(named, shell) in ("", get_endpoint(chosen, shell)):
        return []
    route = replace(shell.apply(named), region=named.region)
    return [] if _try_route(route, _find_any_snapshot).error else [route]


def _find_shell_defaults() -> AwsDefaults | None:
    from heroctl_core.backup.storage.s3_session import find_aws_defaults  # This import is slow.

    return find_aws_defaults()


def _try_routes(routes: Sequence[Storage], shell: AwsDefaults, probe: Probe) -> _Attempt:
    """Return the first attempt that works, or else the one whose error is to be reported."""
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
        elif unused := {get_endpoint(each, shell) for each in routes} - {endpoint}:
            _warn_if_endpoint_is_unused(route, min(unused), shell)
        return attempt
    # An emptied bucket may keep former versions, so prefer a route that has reached it.
    for failure in failures:
        is_same_store = get_endpoint(failure.route, shell) == endpoint
        if is_same_store and isinstance(failure.error, ObjectMissing):
            return failure
    return failures[0]


def _warn_if_endpoint_is_unused(route: Storage, expected: str, shell: AwsDefaults) -> None:
    """Keep a check of the recorded bucket from being mistaken for a check of its replica."""
    endpoint = get_endpoint(route, shell)
    if expected not in ("", endpoint):
        place = f"{format_destination(route)} at its recorded endpoint {endpoint or 'AWS'}"
        output.warn(redact(f"using {place}, although your AWS settings name {expected}"))


def _try_route(route: Storage, probe: Probe) -> _Attempt:
    from heroctl_core.node.doctor.service import INTERACTIVE_RETRY_POLICY  # This import is slow.

    try:
        probe(open_storage(route, INTERACTIVE_RETRY_POLICY))
    except StorageError as error:
        return _Attempt(route, error)
    return _Attempt(route, None)


def _rules_out(failure: _Attempt, route: Storage, shell: AwsDefaults) -> bool:
    """Check whether `route` would fail too. Another key or region helps only after a refusal."""
    is_same = identify_connection(failure.route, shell) == identify_connection(route, shell)
    return is_same and not isinstance(failure.error, StorageDenied)


def _hide_shell_if_that_helps(route: Storage, probe: Probe) -> None:
    """Keep a missing profile or an unrelated CA from stopping a command that needs neither."""
    with ExitStack() as hidden:
        hidden.enter_context(hide_personal_aws_settings())
        if _try_route(route, probe).error is None:
            click.get_current_context().with_resource(hidden.pop_all())
