"""Parse and format a backup destination that is given as one string."""

from __future__ import annotations

from pathlib import Path

from ..base.redaction import redact
from ..errors import UsageError
from .model import Storage
from .s3_providers import check_bucket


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
    try:
        check_bucket(bucket)
    except ValueError as error:
        raise UsageError(f"{text}: {error}") from error
    directory = prefix.strip("/")
    prefix = prefix[:-1] if prefix.endswith("*") else directory and f"{directory}/"
    return Storage("s3", "s3-1", bucket=bucket, prefix=prefix, offsite=True)


def format_destination(storage: Storage) -> str:
    """Return the URL or directory that `parse_destination` reads as this location."""
    if storage.type == "local":
        return str(storage.path)
    prefix = storage.prefix
    is_directory = prefix in ("", f"{prefix.strip('/')}/") and prefix != "/"
    return f"s3://{storage.bucket}/{prefix}{'' if is_directory else '*'}"
