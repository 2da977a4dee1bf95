"""Parse, format and compare the locations of backup destinations."""

from __future__ import annotations

import shlex
from collections.abc import Container, Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from ..base.redaction import redact
from ..errors import ConfigError, UsageError
from .model import Storage
from .s3_providers import check_bucket, get_provider, resolve_endpoint


def parse_destination(text: str) -> Storage:
    """Return the destination for `s3://BUCKET[/PREFIX]` or a directory, or raise UsageError.

    PREFIX is a directory in the bucket. With a final `*`, it is the literal start of every key.
    """
    scheme, is_url, location = text.partition("://")
    if text and not is_url:
        return Storage("local", "local-1", path=Path(text).absolute())
    bucket, _, prefix = location.partition("/")
    # A secret key may contain a slash, so `bucket` may be the first part of the credentials.
    if scheme != "s3" or redact(text) != text:
        raise UsageError(
            f"{redact(text)!r} is not a backup destination",
            hint="use s3://BUCKET/PREFIX/ without credentials, or the path of a directory",
        )
    if not prefix and bucket.endswith(("\n", "\r")):
        raise UsageError(f"{text!r} ends with a line break", hint="remove the line break")
    try:
        check_bucket(bucket)
    except ValueError as error:
        raise UsageError(f"{text}: {error}") from error
    directory = prefix.strip("/")
    if prefix.endswith("*"):
        key_prefix = prefix.removesuffix("*")
    elif directory:
        key_prefix = f"{directory}/"
    else:
        key_prefix = ""
    return Storage("s3", "s3-1", bucket=bucket, prefix=key_prefix, offsite=True)


def refuse_url_as_path(storages: Iterable[Storage], key: str) -> None:
    """Raise ConfigError for a directory such as `s3:/b/p`, which `Path("s3://b/p")` produces.

    The backups would be expected in a local directory of that name, and never reach the bucket.
    """
    if any(storage.path is not None and "s3:" in storage.path.parts for storage in storages):
        raise ConfigError(
            f"{key}: s3:/ with one slash is a local path; allowed: s3://BUCKET/PREFIX/",
            hint="pass the URL as text, because Path() removes its second slash",
        )


def list_prefix_warnings(storages: Iterable[Storage]) -> list[str]:
    """Report each prefix with a line break, as a location that was read from a file often has.

    It is neither refused nor removed, because a store that accepts it has the backups there.
    """
    return [
        f"the backup location {format_destination(storage)!r} has a line break; remove it, and "
        "move any backups that are stored there"
        for storage in storages
        if "\n" in storage.prefix or "\r" in storage.prefix
    ]


def format_destination(storage: Storage) -> str:
    """Return the URL or directory that `parse_destination` reads as this location."""
    if storage.type == "local":
        return str(storage.path)
    prefix = storage.prefix
    is_directory = prefix in ("", f"{prefix.strip('/')}/") and prefix != "/"
    return f"s3://{storage.bucket}/{prefix}{'' if is_directory else '*'}"


def format_recover_command(storage: Storage) -> str:
    """Return the `heroctl recover` command for a destination, without its key or credentials."""
    endpoint = resolve_endpoint(storage.provider, storage.endpoint_url, storage.region)
    default_region = get_provider(storage.provider, endpoint).region
    # The command names no provider, so it would not know that provider's default region.
    is_implied = default_region == get_provider(None, endpoint).region
    style = storage.addressing_style
    options = {
        "--endpoint": endpoint,
        "--region": storage.region or (None if is_implied else default_region),
        "--s3-ca-file": storage.ca_file,
        "--s3-addressing-style": None if style == "auto" else style,
        "--s3-proxy": storage.proxy_url,
    }
    words = [word for flag, value in options.items() if value for word in (flag, str(value))]
    return redact(shlex.join(["heroctl", "recover", format_destination(storage), *words]))


def find_new_destinations(known: Sequence[Storage], named: Iterable[Storage]) -> list[Storage]:
    """Return the destinations in `named` that are at another place than all `known` ones."""
    known_places = {_identify_place(storage) for storage in known}
    used_names = {storage.name for storage in known}
    named_by_place = {_identify_place(storage): storage for storage in named}
    return [
        replace(storage, name=_choose_unused_name(storage, used_names))
        for place, storage in named_by_place.items()
        if place not in known_places
    ]


def _choose_unused_name(storage: Storage, used: Container[str]) -> str:
    if storage.name not in used:
        return storage.name
    url = format_destination(storage)
    if url not in used:
        return url
    # Two providers may each have a bucket of this name.
    endpoint = resolve_endpoint(storage.provider, storage.endpoint_url, storage.region)
    return redact(f"{url} at {endpoint or 'AWS'}")


def is_among(storage: Storage, others: Iterable[Storage]) -> bool:
    """Return whether one of `others` is at the location of `storage`, under whatever name."""
    return _identify_place(storage) in map(_identify_place, others)


def _identify_place(storage: Storage) -> tuple[object, ...]:
    if storage.path is not None:
        return (storage.path.resolve(),)
    return format_destination(storage), identify_endpoint(storage)


def identify_endpoint(storage: Storage) -> str:
    """Return the endpoint that a destination's own settings name, or an empty string."""
    if storage._has_default_endpoint:
        return ""
    endpoint = resolve_endpoint(storage.provider, storage.endpoint_url, storage.region)
    return (endpoint or "").rstrip("/")
