"""Read the backups at a URL, on a machine that has no configuration."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from typing import Any, TypeVar

import click

from heroctl_core.config import model
from heroctl_core.errors import UsageError

from ..setup import destination

F = TypeVar("F", bound=Callable[..., Any])

URL_HELP = "URL is s3://BUCKET/PREFIX or a directory, as for heroctl recover, and needs no cluster."


@dataclass(frozen=True, slots=True)
class UrlSource:
    """A destination that the operator named, and the cluster to read there, if one was named."""

    storage: model.Storage
    cluster: str | None

    def build_config(self) -> model.Config:
        """Return a configuration with only this destination, which is never written."""
        cluster = model.Cluster(destination.choose_cluster(self.storage, self.cluster))
        return model.Config(cluster, backup=model.Backup(storage=(self.storage,)))


def add_url_source(function: F) -> F:
    """Add an optional URL and the options that go with it, passed together as `source`."""

    @wraps(function)
    def call_with_source(url: str | None, cluster: str | None, **given: Any) -> Any:
        bucket = destination.pop_bucket_options(given)
        if url is None:
            if cluster is not None:
                raise UsageError("--cluster needs a URL", hint="to select a cluster, use --context")
            bucket.reject_if_given()
            return function(source=None, **given)
        if given["dest"] != "all":
            raise UsageError("a URL and --dest cannot be used together")
        with destination.hide_personal_aws_settings():
            storage = destination.build_destination(url, bucket)
            return function(source=UrlSource(storage, cluster), **given)

    url = click.argument("url", required=False)
    for option in reversed((url, destination.cluster_option, *destination.BUCKET_OPTIONS)):
        call_with_source = option(call_with_source)
    return call_with_source  # type: ignore[return-value]
