"""Learn the key and the settings of a node that a program has opened from arguments."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from heroctl_core.crypto.keys import BackupKey, load_key_file
from heroctl_core.errors import HeroctlError, NoKey

from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.config.aws_defaults import AwsDefaults
    from heroctl_core.config.model import Config, Storage
    from heroctl_core.node.recorded_arguments import RecordedArguments

# A key in the click context, so that a command that looks twice warns only once.
_WARNED: Final = "heroctl.local_arguments.warned"


class EmbeddedNode(NamedTuple):
    """What a command knows about an embedded node. `config` is set only with `for_restore`."""

    key_files: tuple[Path, ...]
    config: Config | None = None


def find_embedded_node(
    data_dir: Path, given_key_files: tuple[Path, ...], *, for_restore: bool = False
) -> EmbeddedNode | None:
    """Return the node that recorded its arguments in `data_dir`, or None if there is none.

    The given key files take precedence over the recorded one. A record that cannot be used gives a
    warning, and counts as absent.
    """
    if not os.access(data_dir / "arguments.json", os.F_OK):
        return None
    from heroctl_core.node.recorded_arguments import read_recorded_arguments  # This import is slow.

    try:
        if (record := read_recorded_arguments(data_dir)) is None:
            return None
        return _open_record(record, given_key_files, for_restore=for_restore)
    except HeroctlError as error:
        advice = "" if given_key_files else "; name its key with HEROCTL_KEY_FILE"
        warn_once(f"ignoring the arguments of the node in {data_dir}: {error.message}{advice}")
        return None


def list_embedded_destinations(data_dir: Path, key: BackupKey) -> tuple[Storage, ...]:
    """Return the destinations that a node has recorded, or warn if its record cannot be used."""
    from heroctl_core.node.recorded_arguments import read_recorded_arguments  # This import is slow.

    try:
        record = read_recorded_arguments(data_dir)
        return record.list_destinations([key]) if record and record.key_file else ()
    except HeroctlError as error:
        output.warn(f"the destinations of the node in {data_dir} are unknown: {error.message}")
        return ()


def load_aws_defaults(data_dir: Path) -> AwsDefaults | None:
    """Return the AWS settings that a node has recorded, or warn if its record cannot be used."""
    from heroctl_core.node.recorded_aws_defaults import read_aws_defaults  # This import is slow.

    try:
        return read_aws_defaults(data_dir)
    except HeroctlError as error:
        warn_once(f"ignoring the AWS settings of the node in {data_dir}: {error.message}")
        return None


def _open_record(
    record: RecordedArguments, given_key_files: tuple[Path, ...], *, for_restore: bool
) -> EmbeddedNode:
    if record.key_file is None or (given_key_files and not for_restore):
        return EmbeddedNode(given_key_files)
    key_files = given_key_files or (record.key_file,)
    keys = _load_keys(record.key_file, given_key_files)
    if for_restore:
        return EmbeddedNode(key_files, record.build_config(keys, key_files))
    record.check_key(keys)
    return EmbeddedNode(key_files)


def _load_keys(own: Path, given: tuple[Path, ...]) -> list[BackupKey]:
    """Load the keys that may open the record. A given kit replaces a key file that is lost."""
    if not given:
        return [load_key_file(own)]
    keys = []
    for path in filter(os.path.isfile, (own, *given)):  # A pipe can be read only once.
        with suppress(NoKey):  # The restore reports a given file that it cannot use.
            keys.append(load_key_file(path))
    return keys


def warn_once(warning: str) -> None:
    """Warn about a node's files, unless this command has already given the same warning."""
    warned = click.get_current_context().meta.setdefault(_WARNED, set())
    if warning not in warned:
        warned.add(warning)
        output.warn(warning)
