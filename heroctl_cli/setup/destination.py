"""Build a backup destination from a URL, command-line options and bucket credentials."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import wraps
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from heroctl_core.base.files import secret_files
from heroctl_core.base.text import decode, find_character_error
from heroctl_core.config.destinations import (
    format_destination,
    format_recover_command,
    list_prefix_warnings,
    parse_destination,
)
from heroctl_core.config.model import Backup, Continuous, Secret, Storage
from heroctl_core.config.s3_providers import ADDRESSING_STYLES
from heroctl_core.errors import ObjectMissing, StorageError, UsageError

from ..terminal import output

F = TypeVar("F", bound=Callable[..., Any])

# This matches both ~/.aws/credentials and a file of environment variables.
_CREDENTIAL_LINE: Final = re.compile(
    r"(?:export\s+)?(aws_(?:access_key_id|secret_access_key|session_token))\s*=\s*(.*)",
    re.IGNORECASE,
)
# In ~/.aws/credentials, a semicolon after a space also begins a comment, unless it is in quotes.
_BEFORE_INI_COMMENT: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|(?!\s;).)*""")
_CREDENTIALS_HINT: Final = "write two lines: AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..."
# The platform sets these for every process, so the server sees them too.
_ROLE_VARIABLES: Final = ("AWS_EC2_METADATA_", "AWS_CONTAINER_", "AWS_WEB_IDENTITY_", "AWS_ROLE_")
_AWS_FILE_VARIABLES: Final = ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG")

cluster_option = click.option(
    "--cluster", metavar="NAME", help="The cluster to use, if URL has backups of several."
)
BUCKET_OPTIONS: Final = (
    click.option("--endpoint", metavar="URL", help="URL of the S3 service, if it is not AWS."),
    click.option("--region", metavar="NAME", help="Region of the bucket."),
    click.option(
        "--s3-credentials",
        type=click.Path(path_type=Path),
        help="File with the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... Without it, "
        "the command asks for them, unless it only reads the bucket and finds a key.",
    ),
    click.option(
        "--s3-role", is_flag=True, help="Use the machine's IAM role instead of an access key."
    ),
    click.option(
        "--s3-ca-file",
        type=click.Path(path_type=Path),
        help="CA certificates that verify the S3 service, if it uses a private CA.",
    ),
    click.option(
        "--s3-addressing-style",
        type=click.Choice(ADDRESSING_STYLES),
        help="Whether requests name the bucket in the path or in the host name (virtual).",
    ),
    click.option("--s3-proxy", metavar="URL", help="URL of the proxy for S3 requests."),
)


@dataclass(frozen=True, slots=True)
class BucketOptions:
    """The options that say how to reach a bucket."""

    endpoint: str | None = None
    region: str | None = None
    credentials_file: Path | None = None
    uses_role: bool = False
    ca_file: Path | None = None
    addressing_style: str | None = None
    proxy: str | None = None

    @property
    def has_credentials(self) -> bool:
        """Whether an option selects the credentials, so that no others may be used."""
        return self.uses_role or self.credentials_file is not None

    def reject_if_given(self) -> None:
        """Raise UsageError if any option was given, because there is no bucket to apply it to."""
        if self != BucketOptions():
            raise UsageError("--endpoint, --region and the --s3 options need an s3:// destination")


def pop_bucket_options(given: dict[str, Any]) -> BucketOptions:
    """Remove the values of `BUCKET_OPTIONS` from a command's arguments, and return them."""
    names = (
        "endpoint",
        "region",
        "s3_credentials",
        "s3_role",
        "s3_ca_file",
        "s3_addressing_style",
        "s3_proxy",
    )
    return BucketOptions(*(given.pop(name) for name in names))


def add_bucket_options(function: F) -> F:
    """Add the options of `BucketOptions`, passed together as `bucket`."""

    @wraps(function)
    def call_with_bucket_options(**given: Any) -> Any:
        bucket = pop_bucket_options(given)
        # Unlike a server, a program that embeds its node finds credentials as the AWS tools do.
        if given.get("data_dir") is not None:
            return function(bucket=bucket, **given)
        with hide_personal_aws_settings():
            return function(bucket=bucket, **given)

    for option in reversed(BUCKET_OPTIONS):
        call_with_bucket_options = option(call_with_bucket_options)
    return call_with_bucket_options  # type: ignore[return-value]


def build_destination(url: str, options: BucketOptions) -> Storage:
    """Return the destination at `url` for a new server, asking for its key if necessary."""
    storage = apply_bucket_options(url, options)
    if storage.type == "local" or options.has_credentials:
        return storage
    return ask_for_access_key(storage)


def turn_on_backups(block: Backup, storage: Storage) -> Backup:
    """Return `block` with scheduled and continuous backup to `storage`, and with restore tests."""
    return replace(
        block,
        enabled=True,
        storage=(storage,),
        continuous=block.continuous or Continuous(),
        test_restore=replace(block.test_restore, enabled=True),
    )


def apply_bucket_options(url: str, options: BucketOptions) -> Storage:
    """Return the destination at `url`, with only the settings that the options give."""
    storage = parse_destination(url)
    if storage.type == "local":
        options.reject_if_given()
        return storage
    if options.uses_role and options.credentials_file is not None:
        raise UsageError("--s3-credentials and --s3-role cannot be used together")
    storage = replace(
        storage,
        endpoint_url=options.endpoint,
        region=options.region,
        ca_file=options.ca_file and options.ca_file.absolute(),
        addressing_style=options.addressing_style or storage.addressing_style,
        proxy_url=options.proxy,
    )
    _validate_bucket(storage)
    for warning in list_prefix_warnings([storage]):
        output.warn(warning)
    if options.credentials_file is None:
        return storage
    return _add_access_key(storage, *_read_credentials_file(options.credentials_file))


def _add_access_key(storage: Storage, key_id: str, secret: str) -> Storage:
    if not all(text.isascii() and text.isprintable() for text in (key_id, secret)):
        raise UsageError(
            "the bucket's credentials contain typographic or invisible characters",
            hint="copy them again as plain text",
        )
    return replace(storage, access_key_id=key_id, secret_access_key=Secret(secret))


def list_clusters(storage: Storage) -> set[str]:
    """Return the names of the clusters that have snapshots at a destination."""
    # These imports are slow, and most commands that offer a URL run without one.
    from heroctl_core.backup.inventory.destination_contents import list_stored_archives
    from heroctl_core.backup.naming.names import parse_archive_name
    from heroctl_core.backup.storage.factory import open_storage
    from heroctl_core.backup.storage.watchdog import Watchdog
    from heroctl_core.node.doctor.service import INTERACTIVE_RETRY_POLICY

    opened = open_storage(storage, INTERACTIVE_RETRY_POLICY)
    if storage.type == "local":  # Unlike a bucket, a network mount has no timeout of its own.
        opened = Watchdog(output.print_notice).guard(opened, storage.timeout_s)
    names = list_stored_archives(opened)
    return {parsed.cluster for name in names if (parsed := parse_archive_name(name))}


def _list_deleted_clusters(storage: Storage) -> set[str]:
    """Return the names of the clusters of which a versioned bucket keeps former snapshots."""
    from heroctl_core.backup.naming.names import parse_archive_name
    from heroctl_core.backup.storage.factory import open_storage
    from heroctl_core.node.doctor.service import INTERACTIVE_RETRY_POLICY

    try:
        versions = list(open_storage(storage, INTERACTIVE_RETRY_POLICY).list_versions())
    except StorageError as error:
        output.warn(f"the former versions of deleted snapshots cannot be listed: {error.message}")
        return set()
    return {parsed.cluster for each in versions if (parsed := parse_archive_name(each.name))}


def choose_cluster(storage: Storage, requested: str | None, *, with_deleted: bool = False) -> str:
    """Return the name of the cluster to read, from the snapshots at a destination.

    `with_deleted` also accepts a cluster whose snapshots are left only as former versions.
    """
    from heroctl_core.backup.storage.s3_errors import adapt_hint_to_options, adapt_hint_to_recovery

    try:
        current = list_clusters(storage)
    except StorageError as error:
        adapt_hint_to_options(error)
        adapt_hint_to_recovery(error, storage)
        if error._fault == "no_key" and not _are_personal_settings_hidden():
            error.hint = "set the AWS variables or AWS_PROFILE, or pass --s3-credentials FILE"
        raise
    url = format_destination(storage)
    deleted = set[str]()
    if not current or requested not in (None, *current):
        deleted = _list_deleted_clusters(storage)
    clusters = sorted(current | deleted if with_deleted else current)
    if not clusters:
        hint = "use the URL in the recovery kit"
        if deleted:
            hint = f"the bucket keeps former versions: {format_recover_command(storage)} --dry-run"
        raise ObjectMissing(f"{url} has no snapshots", hint=hint)
    if requested in clusters:
        return str(requested)
    if requested is not None or len(clusters) > 1:
        raise UsageError(
            f"{url} has backups of {', '.join(clusters)}", hint="choose one with --cluster NAME"
        )
    return clusters[0]


def _validate_bucket(storage: Storage) -> None:
    from heroctl_core.config.load import load_tree  # This import loads PyYAML.

    if "@" in (storage.endpoint_url or ""):
        raise UsageError("--endpoint must not contain credentials", hint="use --s3-credentials")
    if "@" in (storage.proxy_url or ""):
        raise UsageError("--s3-proxy must not contain credentials", hint="set HTTPS_PROXY instead")
    keys = ("type", "bucket", "region", "endpoint_url", "proxy_url")
    entry = {key: getattr(storage, key) for key in keys}
    load_tree({"backup": {"storage": entry}}, "the destination")


def _read_credentials_file(path: Path) -> tuple[str, str]:
    """Return the access key ID and the secret. Error messages must never quote the content."""
    data = secret_files.read_bytes(path)
    secret_files.parse_secret(data, str(path), allow_any_text=True)  # It must be text.
    values: dict[str, str] = {}
    for number, line in enumerate(re.split(r"\r*\n|\r", decode(data)), 1):
        name, value = _parse_credential_line(line.strip(), f"{path}, line {number}")
        if value and values.setdefault(name, value) != value:
            text = (
                f"{path} must contain exactly one access key, but line {number} sets {name} again"
            )
            raise UsageError(text, hint=_CREDENTIALS_HINT)
        if value and name == "AWS_SESSION_TOKEN":
            raise UsageError(
                f"{path} has temporary credentials, which are not supported",
                hint="use a permanent access key, or --s3-role",
            )
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        if name not in values:
            text = f"{path} must contain exactly one access key, but no line sets {name}"
            raise UsageError(text, hint=_CREDENTIALS_HINT)
    return values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"]


def _parse_credential_line(line: str, location: str) -> tuple[str, str]:
    """Return the name and value in a line, which are empty if it sets no credential."""
    if (entry := _CREDENTIAL_LINE.fullmatch(line)) is None:
        return "", ""
    from ..importing.env_file import parse_single_value  # Few commands need python-dotenv.

    name = entry[1].upper()
    quote, value = parse_single_value(_BEFORE_INI_COMMENT.findall(entry[2])[0])
    has_space = not quote and len(value.split()) > 1
    if has_space and value.startswith(("#", ";")):
        return "", ""  # The line has a comment, but no value.
    if problem := find_character_error(value):
        hint = "copy it again without typographic or invisible characters"
        raise UsageError(f"{location}: the value of {name} {problem}", hint=hint)
    if has_space:
        hint = "put it in quotes, or start a comment with #"
        raise UsageError(f"{location}: the value of {name} has a space in it", hint=hint)
    return name, value


def ask_for_access_key(storage: Storage) -> Storage:
    """Return `storage` with a key that the operator types. Raise UsageError without a terminal."""
    if not sys.stdin.isatty():
        raise UsageError(
            "cannot ask for the bucket's credentials without a terminal",
            hint="pass --s3-credentials FILE or --s3-role",
        )
    key_id = output.run_prompt(lambda: click.prompt("S3 access key ID", err=True))
    secret = output.run_prompt(
        lambda: click.prompt("S3 secret access key", hide_input=True, err=True)
    )
    return _add_access_key(storage, str(key_id).strip(), str(secret).strip())


def _are_personal_settings_hidden() -> bool:
    return all(os.environ.get(name) == os.devnull for name in _AWS_FILE_VARIABLES)


@contextmanager
def hide_personal_aws_settings() -> Iterator[None]:
    """Hide the shell's AWS variables and ~/.aws inside the block.

    The server sees neither, so a bucket that works only with them must fail now instead of later.
    """
    original = dict(os.environ)
    for name in original:
        if name.startswith("AWS_") and not name.startswith(_ROLE_VARIABLES):
            del os.environ[name]
    os.environ.update(dict.fromkeys(_AWS_FILE_VARIABLES, os.devnull))
    try:
        yield
    except StorageError as error:
        if "AWS_ENDPOINT_URL" in original:
            note = "this command uses --endpoint, and ignores AWS_ENDPOINT_URL"
            error.hint = f"{note}; {error.hint}" if error.hint else note
        raise
    finally:
        for name in _AWS_FILE_VARIABLES:
            del os.environ[name]
        os.environ.update(original)
