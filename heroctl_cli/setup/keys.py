"""Read the cluster key from the operator, and format the recovery kit.

A kit is a key file whose comments explain how to recover, so it works wherever a key file does.

Its last line alone opens no backup from before a key change. `key confirm`, `install` and `finish`
refuse that line, and `join` and `recover` warn about it.

The recovery commands have each destination's endpoint, region, CA file, addressing style and proxy.
The first three may come from the AWS variables or profile of the node's process.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import click

from heroctl_core.base.files.atomic import AtomicFile, write_atomic
from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.base.files.private_files import read_private_file
from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.portable import IS_WINDOWS
from heroctl_core.base.recorded_phrases import RECOVER_HINT
from heroctl_core.base.text import TextParseError, decode
from heroctl_core.config.aws_defaults import AwsDefaults
from heroctl_core.config.destinations import format_recover_command, parse_destination
from heroctl_core.config.model import Config, Storage
from heroctl_core.config.s3_providers import ADDRESSING_STYLES
from heroctl_core.crypto.keys import (
    KIT_BYTES,
    BackupKey,
    combine_keys,
    expand_keys,
    format_key_file,
    list_key_ids,
    load_key_file,
    parse_key,
    read_key_file,
)
from heroctl_core.errors import FileFault, NoKey, UsageError
from heroctl_core.node.keys.cache import choose_offline_backup_key, read_key_cache
from heroctl_core.node.keys.files import find_missing_key

from ..local import this_machine
from ..local.arguments import list_embedded_destinations, load_aws_defaults
from ..terminal import output
from .key_node import find_embedded_data_dir

KIT_FILE_NAME: Final = "recovery-kit.txt"
_RECOVER_LINE: Final = re.compile(r"^[ \t>]*#\s+heroctl recover (.+)$", re.MULTILINE)
_CLUSTER_IN_TITLE: Final = re.compile(r"kit[\s>]+for[\s>]+cluster[\s>]+(\S+),[\s>]+key")
_DECLARATION_NOTE: Final = (
    "It asks if the old machines are destroyed; scripts pass --others-destroyed."
)
_PROMPT: Final = "recovery kit"
# A key in the click context for the destinations of kits, which a pipe or a prompt gives only once.
_READ_DESTINATIONS: Final = "heroctl.keys.read_destinations"


@dataclass(frozen=True, slots=True)
class Kit:
    """The keys of a recovery kit, and the cluster in its title. A bare key file has no title."""

    key: BackupKey
    cluster: str | None


def read_kit(file: str) -> Kit:
    """Read a recovery kit or key file from `file`, or from stdin or a prompt if `file` is `-`."""
    if file != "-":
        try:
            return _parse_kit(read_key_file(file), file)
        except NoKey as error:
            hint = "give the path of the recovery kit, or - to paste it"
            if _is_certificate(file):
                raise NoKey(f"{file} is a certificate, not a recovery kit", hint=hint) from error
            if os.path.lexists(file):
                raise
            raise NoKey(error.message, hint=hint) from error
    if not sys.stdin.isatty():
        return _parse_kit(sys.stdin.buffer.read(KIT_BYTES), "stdin")
    entered = output.run_prompt(_prompt_for_kit)
    try:
        return _parse_kit(entered.encode(), "you typed")
    except NoKey as error:
        raise NoKey(
            "the text that you entered is not a recovery kit", hint="paste the whole kit"
        ) from error


def _is_certificate(file: str) -> bool:
    try:
        content = read_private_file(file, max_bytes=KIT_BYTES, any_mode=True)
    except FileFault:
        return False
    return content.startswith(b"-----BEGIN CERTIFICATE-----")


def _parse_kit(content: bytes, source: str) -> Kit:
    key = parse_key(content, source)
    if context := click.get_current_context(silent=True):
        destinations = _parse_kit_destinations(decode(content), None)
        context.meta.setdefault(_READ_DESTINATIONS, []).append(destinations)
    title = _CLUSTER_IN_TITLE.search(decode(content))
    return Kit(key, title[1] if title else None)


def read_backup_key(file: str) -> BackupKey:
    """Return the cluster key of the kit in `file`, which is read as in `read_kit`."""
    return read_kit(file).key


def read_key_option(file: str) -> BackupKey:
    """Read a key like `read_backup_key`, for a command that has the option --key-file."""
    try:
        return read_backup_key(file)
    except NoKey as error:
        if file == "-" and not sys.stdin.isatty():  # A new key cannot open existing backups.
            error.hint = "pass the recovery kit with --key-file KIT"
        raise


def is_own_key_file(file: str | Path, key_files: Sequence[Path]) -> bool:
    """Return whether `file` would be lost together with a node that has `key_files`."""
    # `heroctl init` leaves the kit next to the key.
    own_files = [*key_files, *(path.parent / KIT_FILE_NAME for path in key_files)]
    return file != "-" and any(path.samefile(file) for path in filter(os.path.exists, own_files))


def list_copied_key_ids(files: Sequence[Path], config: Config | None) -> tuple[str, ...]:
    """Return the ids of the keys in those `files` that are known not to be the node's own."""
    own = () if config is None else config.backup.encryption_key_file
    regular = filter(os.path.isfile, files if own else ())  # A pipe can be read only once.
    copies = [load_key_file(file) for file in regular if not is_own_key_file(file, own)]
    installed = []
    for path in own if copies else ():
        with suppress(NoKey):  # The file may have been lost together with the data.
            installed.append(load_key_file(path))
    return list_whole_copies(copies, installed)


def list_whole_copies(
    copies: Sequence[BackupKey], installed: Sequence[BackupKey]
) -> tuple[str, ...]:
    """Return the ids of `copies`, except those missing earlier keys that `installed` has."""
    copied = set(expand_keys(copies))
    incomplete = [key for key in installed if not copied.issuperset(expand_keys([key]))]
    return tuple(copy.key_id for copy in copies if copy not in incomplete)


def read_external_copy(copy: str) -> BackupKey:
    """Read a key like `read_backup_key`, but refuse the local node's own files."""
    key = read_backup_key(copy)
    if is_own_key_file(copy, this_machine.resolve_local_machine(None).key_files):
        raise UsageError(
            f"{copy} is the node's own key file or the kit beside it, and would be lost with it",
            hint="give the recovery kit from your vault, or - to paste it",
        )
    return key


def load_keys_for_kit(config: Config) -> list[BackupKey]:
    """Return the node's keys, and warn about each earlier key that a kit would omit.

    Raises:
        WrongKey: The first key is retired, or the key file was overwritten.
    """
    keys = [load_key_file(path) for path in config.backup.encryption_key_file]
    choose_offline_backup_key(config.node.data_dir, keys)
    if missing := find_missing_key(config):
        raise missing
    warn_about_missing_keys(config, keys)
    return keys


def warn_about_missing_keys(config: Config, keys: Sequence[BackupKey]) -> None:
    """Warn about each key that the cluster has retired, and that `keys` do not include."""
    state = read_key_cache(config.node.data_dir)
    for key_id in sorted({*(state.retired if state else ())}.difference(list_key_ids(keys))):
        output.warn(f"this node lacks the earlier key {key_id}: keep its kit for older backups")


def _read_pasted_lines(read_line: Callable[[], str]) -> str:
    """Read lines up to the first one that is not a comment."""
    lines = [read_line()]
    while lines[-1].strip()[:1] in ("", "#"):
        lines.append(read_line())
    return "\n".join(lines)


def _prompt_for_kit() -> str:
    """Read a pasted kit without echo."""
    if IS_WINDOWS or not os.isatty(0):  # This console has no POSIX terminal settings.
        return _read_pasted_lines(lambda: click.prompt(_PROMPT, hide_input=True, err=True))
    import termios  # Windows has no such module.

    before = termios.tcgetattr(sys.stdin)
    hidden = termios.tcgetattr(sys.stdin)
    hidden[3] &= ~termios.ECHO
    # A prompt for each line would discard the rest of a pasted kit.
    termios.tcsetattr(sys.stdin, termios.TCSADRAIN, hidden)
    try:
        click.echo(f"{_PROMPT}: ", nl=False, err=True)
        text = _read_pasted_lines(input)
    except (KeyboardInterrupt, EOFError):
        raise click.Abort from None
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, before)
    click.echo(err=True)
    return text


def merge_kits(kits: Sequence[BackupKey], newest_ids: Collection[str] = ()) -> BackupKey:
    """Return one key that carries all keys of `kits`.

    A kit is newer than those that it contains. Among unrelated kits, one with a key in `newest_ids`
    comes first, and otherwise their order is kept.
    """
    replaced = {key for kit in kits for key in expand_keys([kit])[1:]}
    ordered = sorted(
        kits,
        key=lambda kit: (kit in replaced, set(newest_ids).isdisjoint(list_key_ids([kit]))),
    )
    return combine_keys(ordered[0], ordered)


def _add_aws_settings(storage: Storage, aws: AwsDefaults) -> Storage:
    """Complete a server's destination, but take a CA file only together with an endpoint.

    Otherwise AWS_CA_BUNDLE may serve a proxy at this site, and be missing on the new machine.
    """
    completed = aws.apply(storage)
    if completed.endpoint_url == storage.endpoint_url:
        return replace(completed, ca_file=storage.ca_file)
    return completed


def write_kit(file: str, key: BackupKey, config: Config, ca_file: str | None = None) -> None:
    """Write the local node's recovery kit to a new file, or to stdout if `file` is `-`.

    `ca_file` receives the certificate of the CA that is derived from `key`.
    """
    data_dir = find_embedded_data_dir()
    storage = config.backup.storage
    aws = load_aws_defaults(data_dir or config.node.data_dir)
    if data_dir is not None:
        storage = list_embedded_destinations(data_dir, key)
    elif aws is not None:
        storage = tuple(_add_aws_settings(each, aws) for each in storage)
    if aws is not None and aws.is_region_guessed:
        from .buckets import replace_rejected_region  # This import is slow.

        storage = tuple(replace_rejected_region(each, aws) for each in storage)
    config = replace(config, backup=replace(config.backup, storage=storage))
    kit = format_kit(key, config, is_embedded=data_dir is not None)
    if file != "-":
        # The kit appears last, because a command that finds it refuses to run again.
        with AtomicFile(file, overwrite=False) as target:
            target.write(kit)
            if ca_file is not None:
                from heroctl_core.crypto.derived_ca import export_ca_certificate  # This is slow.

                write_atomic(ca_file, export_ca_certificate(key, config.cluster.name), mode=0o644)
    elif sys.stdout.isatty() or output.get_settings().output_format in ("json", "yaml"):
        raise UsageError(
            "a recovery kit is not written to a terminal, or as JSON or YAML",
            hint="give the name of a new file, or redirect the output; run kubectl exec without -t",
        )
    else:
        # `sys.stdout` tolerates a closed pipe, but a kit that was not delivered is an error.
        with wrap_os_errors("<stdout>"), open(sys.stdout.fileno(), "wb", closefd=False) as pipe:
            pipe.write(kit)


def format_kit(key: BackupKey, config: Config, *, is_embedded: bool = False) -> bytes:
    """Return the recovery kit of a cluster. It contains the key, but no bucket credentials."""
    controls_cluster = config.tls.auto and config.secrets.key_file is None
    lines = [
        f"HeroCtl recovery kit for cluster {config.cluster.name}, key id {key.key_id}",
        "",
        "This file has the cluster key. Anyone who has it can read all backups and secrets.",
    ]
    if expand_keys([key])[1:]:
        lines.append("Always store and paste the whole file: its comments open the older backups.")
    if controls_cluster:
        lines.append("Anyone who has it and can reach a Raft port also controls the cluster.")
    lines += ["Keep this file in a vault outside the cluster, with mode 600.", ""]
    commands = [f"  {format_recover_command(s)} --key-file KIT" for s in config.backup.storage]
    if is_embedded and commands:
        lines.append("The nodes are embedded. This file works as their key_file, and as KIT.")
        lines.append("To recover, run one of these on only one new machine. DIR is its data_dir.")
        lines.append("A bucket also needs credentials: AWS variables, or --s3-credentials FILE.")
        lines += [f"{command} --data-dir DIR" for command in commands]
        lines.append(_DECLARATION_NOTE)
        lines.append("See docs/how-to/embedding.md, Recovering a cluster.")
    elif is_embedded:
        lines.append("The nodes are embedded. This file works as their key_file, and as KIT in:")
        lines.append("  heroctl snapshot restore FILE --data-dir DIR --key-file KIT")
        lines.append("That restores only one snapshot. For the latest state at a destination,")
        lines.append("run heroctl recover URL --key-file KIT --data-dir DIR. See")
        lines.append("docs/how-to/embedding.md, Recovering a cluster.")
        lines.append(_DECLARATION_NOTE)
    elif commands:
        lines.append("To recover, run one of these on only one new machine. KIT is this file.")
        lines.append("A bucket also needs credentials, which are not in this file.")
        lines += commands
        lines.append(_DECLARATION_NOTE)
    else:
        lines.append("The cluster has no backup destination. After adding one: heroctl key kit KIT")
    if controls_cluster and not is_embedded:
        lines += ["On each other machine, or to add one:", "  heroctl join MEMBER --key-file KIT"]
    return format_key_file(key, "\n".join(lines))


def read_kit_destinations(file: str, given: Storage | None = None) -> list[Storage]:
    """Return the destinations in the `heroctl recover` lines of a recovery kit file.

    A kit has no credentials, so buckets at the same endpoint as `given` use its credentials.
    """
    if not Path(file).is_file():  # Stdin or a pipe cannot be read again.
        return []
    try:
        with wrap_os_errors(file):
            text = decode(Path(file).read_bytes())
    except TextParseError:
        return []
    return _parse_kit_destinations(text, given)


def list_read_destinations() -> list[list[Storage]]:
    """Return the destinations of each kit that this command has read."""
    return list(click.get_current_context().meta.get(_READ_DESTINATIONS, []))


def list_known_destinations(machine: this_machine.LocalMachine) -> list[list[Storage]]:
    """Return the destinations of the local node, and then those of each kit of this command."""
    own = [] if machine.config is None else list(machine.config.backup.storage)
    if own and (aws := load_aws_defaults(machine.data_dir)):
        own = list(map(aws.apply, own))
    readable = [str(file) for file in machine.key_files if os.access(file, os.R_OK)]
    return [own, *list_read_destinations(), *map(read_kit_destinations, readable)]


def _parse_kit_destinations(text: str, given: Storage | None) -> list[Storage]:
    storages = []
    for arguments in _RECOVER_LINE.findall(text.replace("\r", "\n")):
        with suppress(ValueError, UsageError):  # An operator may have edited the comment.
            url, *words = shlex.split(arguments)
            options = dict(zip(words[::2], words[1::2], strict=False))
            storages.append(_build_kit_destination(url, options, given))
    return storages


def suggest_recover(machine: this_machine.LocalMachine, options: str = "") -> str:
    """Return the hint for a machine that knows no destination, with the URL if a kit is at hand."""
    beside = [path.with_name(KIT_FILE_NAME) for path in machine.key_files]
    for kit in (*machine.key_files, *beside):
        if os.access(kit, os.R_OK) and (storages := read_kit_destinations(str(kit))):
            command = f"{format_recover_command(storages[0])} --key-file {shell_quote(kit)}"
            return f"to recover the lost cluster: {command}{options}"
    return RECOVER_HINT + options


def _build_kit_destination(url: str, options: Mapping[str, str], given: Storage | None) -> Storage:
    storage = replace(parse_destination(url), name=url)
    if storage.type == "local":
        return storage
    endpoint = options.get("--endpoint")
    ca_file = options.get("--s3-ca-file")
    if given is not None and given.type == "s3" and given.endpoint_url == endpoint:
        storage = replace(given, name=url, bucket=storage.bucket, prefix=storage.prefix)
    if (style := options.get("--s3-addressing-style")) in ADDRESSING_STYLES:
        storage = replace(storage, addressing_style=style)
    return replace(
        storage,
        endpoint_url=endpoint,
        region=options.get("--region"),
        ca_file=storage.ca_file or (Path(ca_file) if ca_file else None),
        proxy_url=storage.proxy_url or options.get("--s3-proxy"),
    )
