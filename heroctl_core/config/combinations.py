"""Rules about which keys of one block in server.yaml may be combined."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import fields
from typing import Any, Final

from ..base.redaction import HIDDEN
from .model import AlertChannel, Storage
from .s3_providers import ends_with_bucket, resolve_endpoint
from .unset_variables import find_unset_variable_error

_LOCAL_KEYS: Final = frozenset(
    {"type", "name", "path", "offsite", "medium", "verify_every_days", "write_only"}
)
# Other channel types need url or url_file.
_REQUIRED_CHANNEL_KEYS: Final = {"smtp": ("server", "sender", "to")}
_WEB_URL: Final = re.compile(r"https?://[^/?#\s]")
_ANY_URL: Final = re.compile(r"[\w.+-]+://")


def _check_storage_keys_consistent(storage: Storage) -> None:
    required_key = "bucket" if storage.type == "s3" else "path"
    if getattr(storage, required_key) is None:
        raise ValueError(f"a destination of type {storage.type} needs the key {required_key}")
    # A key with its default value counts as unset, because `config show` prints those too.
    set_keys = {f.name for f in fields(storage) if getattr(storage, f.name) != f.default}
    if storage.type == "local" and (s3_keys := sorted(set_keys - _LOCAL_KEYS)):
        raise ValueError(f"a destination of type local does not accept {', '.join(s3_keys)}")
    for key in ("access_key_id", "secret_access_key"):
        if getattr(storage, key) is not None and getattr(storage, key + "_file") is not None:
            raise ValueError(f"{key} and {key}_file are both given; set only one of them")
    if bool(storage.access_key_id or storage.access_key_id_file) != bool(
        storage.secret_access_key or storage.secret_access_key_file
    ):
        raise ValueError("access_key_id and secret_access_key must be set together")
    if storage.kms_key_id and storage.server_side_encryption != "aws:kms":
        raise ValueError("kms_key_id needs server_side_encryption: aws:kms")
    # R2 displays the endpoint with the bucket appended. Objects would then be stored one level
    # deeper, where no listing finds them.
    if ends_with_bucket(storage.endpoint_url, storage.bucket):
        raise ValueError(f"endpoint_url ends with the bucket name; remove /{storage.bucket}")
    resolve_endpoint(storage.provider, storage.endpoint_url, storage.region)


def _check_alert_channel_keys_consistent(channel: AlertChannel) -> None:
    if channel.url is not None and channel.url_file is not None:
        raise ValueError("url and url_file are both given; set only one of them")
    for key in _REQUIRED_CHANNEL_KEYS.get(channel.type, () if channel.url_file else ("url",)):
        if not getattr(channel, key):
            raise ValueError(f"a channel of type {channel.type} needs the key {key}")
    # The URL may be a secret, so it is never quoted. The placeholder that `config show` prints
    # is reported later, as a warning.
    url = None if channel.url is None else channel.url.value
    if url is not None and url != HIDDEN and not find_unset_variable_error(url):
        pattern = _WEB_URL
        rule = "https:// or http://, and then a host"
        if channel.type == "apprise":
            pattern = _ANY_URL
            rule = "as in ntfy://TOPIC"
        if not pattern.match(url):
            raise ValueError(f"the url of {channel.name} is not valid; allowed: {rule}")
    if (channel.user is None) != (channel.password_file is None):
        raise ValueError("user and password_file must be set together; allowed: both or none")


# Each function raises ValueError. It runs only if every key of the block is valid by itself.
COMBINATION_CHECKS: Final[dict[type, Callable[[Any], None]]] = {
    Storage: _check_storage_keys_consistent,
    AlertChannel: _check_alert_channel_keys_consistent,
}
