"""Decide with which settings a command may reach a bucket. Nothing here sends a request.

A route is a `Storage` with one set of connection settings. The first route takes them from the
options, then from the node or the kit, and leaves the rest to boto3. There are further routes,
because what was recorded before an outage may be useless now: the proxy may be lost with the site,
and the node's key may be write-only. No route leads to a provider that nobody has named.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from dataclasses import replace

from heroctl_core.config.aws_defaults import AwsDefaults
from heroctl_core.config.model import Storage
from heroctl_core.config.s3_providers import get_provider, resolve_endpoint

from .destination import BucketOptions
from .kept_credentials import copy_credentials


def list_url_routes(
    named: Storage,
    options: BucketOptions,
    sources: Iterable[Sequence[Storage]],
    shell: AwsDefaults,
    *,
    may_change_endpoint: bool = False,
) -> list[Storage]:
    """Return the routes to the bucket of a URL, best first.

    Args:
        named: The URL, with only the options applied.
        options: The command's options.
        sources: The destinations of the local node, and then those of each kit.
        shell: What boto3 finds in this process.
        may_change_endpoint: Whether the shell's endpoint may follow another, recorded one.
    """
    from_options = [named]
    if named.endpoint_url and named.region is None and shell.region:
        from_options.append(replace(named, region=shell.region))
    known = _find_best_match(named, sources)
    if known is None:
        return _remove_duplicates(from_options, shell)
    route = _apply_options(known, named, options)
    routes = [route, copy_credentials(named, route)]
    if options.region in (None, known.region):  # The kit's command repeats its region.
        routes += list_fallback_region_routes(route)
    is_same_store = get_endpoint(named, shell) == get_endpoint(route, shell)
    if is_same_store or (may_change_endpoint and shell.endpoint_url):
        routes += from_options
    return _remove_duplicates(routes, shell)


def list_node_routes(configured: Storage, node: AwsDefaults, shell: AwsDefaults) -> list[Storage]:
    """Return the routes to one of the local node's buckets, best first."""
    route = node.apply(configured)
    if route.ca_file != configured.ca_file:
        route = _drop_missing_ca_file(route)
    if route == shell.apply(configured):
        return [configured]
    routes = [route]
    if node.is_region_guessed and route.region != configured.region:
        routes += list_fallback_region_routes(route)
    # The node may know the store by a name that resolves only in its container.
    if get_endpoint(configured, shell) or not get_endpoint(route):
        routes.append(configured)
    return _remove_duplicates(routes, shell)


def get_endpoint(route: Storage, shell: AwsDefaults | None = None) -> str:
    """Return the endpoint of a route in a comparable form, which is empty for AWS."""
    endpoint = resolve_endpoint(route.provider, route.endpoint_url, route.region)
    if endpoint is None and shell is not None:
        endpoint = shell.endpoint_url
    return (endpoint or "").rstrip("/")


def identify_connection(route: Storage, shell: AwsDefaults) -> tuple[object, ...]:
    """Return the settings that decide whether a store responds at all."""
    route = shell.apply(route)
    return get_endpoint(route), route.proxy_url, route.ca_file, route.addressing_style


def _find_best_match(named: Storage, sources: Iterable[Sequence[Storage]]) -> Storage | None:
    """Return the first known destination in the named bucket, preferably with the named prefix."""
    matches = [
        known
        for source in sources
        # Two providers may have a bucket of this name. The command for AWS has no --endpoint.
        for known in sorted(source, key=lambda each: bool(get_endpoint(each)))
        if known.bucket == named.bucket and get_endpoint(named) in ("", get_endpoint(known))
    ]
    return min(matches, key=lambda known: known.prefix != named.prefix, default=None)


def _apply_options(known: Storage, named: Storage, options: BucketOptions) -> Storage:
    known = _drop_missing_ca_file(known)
    route = replace(
        known,
        prefix=named.prefix,
        region=named.region or known.region,
        ca_file=named.ca_file or known.ca_file,
        addressing_style=options.addressing_style or known.addressing_style,
        proxy_url=named.proxy_url or known.proxy_url,
    )
    has_credentials = options.has_credentials or named.access_key_id is not None
    return copy_credentials(named, route) if has_credentials else route


def _drop_missing_ca_file(route: Storage) -> Storage:
    """Leave the CA to boto3 if its path is that of another machine or container."""
    if route.ca_file is None or os.access(route.ca_file, os.R_OK):
        return route
    return replace(route, ca_file=None)


def list_fallback_region_routes(route: Storage) -> list[Storage]:
    """Return the route that a node uses if its store rejects AWS_REGION. AWS itself has none."""
    from heroctl_core.backup.storage.s3_session import FALLBACK_REGION  # This import is slow.

    return [replace(route, region=FALLBACK_REGION)] if route.endpoint_url and route.region else []


def _remove_duplicates(routes: Iterable[Storage], shell: AwsDefaults) -> list[Storage]:
    distinct: dict[object, Storage] = {}
    for route in routes:
        default_region = get_provider(route.provider, route.endpoint_url).region or shell.region
        key = route.access_key_id, route.access_key_id_file
        identity = identify_connection(route, shell), route.region or default_region, key
        distinct.setdefault(identity, route)
    return list(distinct.values())
