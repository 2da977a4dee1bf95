"""Read the backups at a URL, on a machine that has no configuration."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click
from click.core import ParameterSource

from heroctl_core.config import model
from heroctl_core.config.destinations import format_destination
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import ConfigError, FileFault, UsageError

from ..local import this_machine
from ..setup import destination
from ..setup.keys import list_known_destinations, read_key_option
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core import BackupRepository

F = TypeVar("F", bound=Callable[..., Any])

URL_HELP: Final = "With a URL, as for heroctl recover, it needs no cluster or configuration."


@dataclass(frozen=True, slots=True)
class UrlSource:
    """A destination that the operator named, and the cluster to read there, if one was named."""

    storage: model.Storage
    options: destination.BucketOptions
    cluster: str | None

    def build_config(
        self, key_files: tuple[Path, ...], *, only_lists: bool = False
    ) -> model.Config:
        """Return a configuration with only this destination, which is never written.

        Call `read_keys` first, because a kit on stdin may say where the bucket is.
        """
        from ..setup import buckets  # This import is slow.

        storage = self.storage
        if storage.type == "s3":
            probe = buckets.check_listable if only_lists else buckets.check_readable
            known = list_known_destinations(_resolve_machine(key_files))
            found = buckets.find_bucket(storage, self.options, known, probe)
            storage = replace(found, name=storage.name)
        cluster = model.Cluster(destination.choose_cluster(storage, self.cluster))
        node = model.Node(data_dir=Path(os.devnull))  # The backups of a local node do not count.
        return model.Config(cluster, node, backup=model.Backup(storage=(storage,)))

    def open_repository(self, key_files: tuple[Path, ...], *, needs_key: bool) -> BackupRepository:
        """Open this destination and, given a key, those to which the backups have moved since.

        With `needs_key`, use the keys of the local server if no others are found.
        """
        # These imports are slow.
        from heroctl_core.recovery.source.discovery import follow_moved_backups
        from heroctl_core.recovery.source.repository import BackupRepository

        keys = read_keys(key_files)
        if needs_key and not keys and _resolve_machine(()).key_files:
            keys = this_machine.load_readable_keys(())
        config = self.build_config(key_files)
        if keys:
            config = follow_moved_backups(config, keys)
        for storage in config.backup.storage[1:]:
            output.print_notice(
                f"the backups have moved: also reading {format_destination(storage)}"
            )
        return BackupRepository.open(config, keys=keys)


def _resolve_machine(key_files: tuple[Path, ...]) -> this_machine.LocalMachine:
    """Return the local node. A URL must also work where the node's files are broken."""
    regular = tuple(filter(os.path.isfile, key_files))  # A pipe can be read only once.
    try:
        return this_machine.resolve_local_machine(None, regular, for_restore=True)
    except (ConfigError, FileFault):
        return this_machine.LocalMachine(Path(os.devnull), (), None)


def read_keys(files: tuple[Path, ...]) -> list[BackupKey]:
    """Read the kits of --key-file or HEROCTL_KEY_FILE, or else the key of an embedded node."""
    names = [*map(str, files)] or [*filter(None, [os.environ.get("HEROCTL_KEY_FILE")])]
    if not names and os.environ.get("HEROCTL_DATA_DIR") and not os.environ.get("HEROCTL_CONFIG"):
        return this_machine.load_readable_keys(()) if _resolve_machine(()).is_embedded else []
    return [read_key_option(name) for name in names]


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
        for name in ("dest", "addr", "context"):
            if (
                click.get_current_context().get_parameter_source(name)
                is ParameterSource.COMMANDLINE
            ):
                raise UsageError(f"a URL and --{name} cannot be used together")
        source = UrlSource(destination.apply_bucket_options(url, bucket), bucket, cluster)
        # boto3 would prefer a personal key to the machine's role.
        with destination.hide_personal_aws_settings() if bucket.uses_role else nullcontext():
            return function(source=source, **given)

    url = click.argument("url", required=False)
    for option in reversed((url, destination.cluster_option, *destination.BUCKET_OPTIONS)):
        call_with_source = option(call_with_source)
    return call_with_source  # type: ignore[return-value]
