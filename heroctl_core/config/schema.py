"""The schema of server.yaml, with one pydantic class for each block.

The classes mirror those in config/model.py name by name, which a test checks, and add the allowed
ranges and values. Their names are also the `$defs` keys of the JSON Schema. Validation is strict: a
quoted number is not a number.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Final, Literal, Self, cast
from urllib.parse import urlsplit

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator

from .. import limits
from ..base import schedule
from ..base.addresses import parse_api_url
from ..base.json_text import HIDDEN
from ..base.text import check_name
from ..crypto import recipients
from . import model
from .s3_providers import check_bucket, resolve_endpoint


class Block(BaseModel):
    """A mapping in server.yaml that rejects unknown keys."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True, hide_input_in_errors=True)


def _validate_address(text: str) -> str:
    model.split_address(text)
    return text


def _validate_api_address(text: str) -> str:
    """Validate an API address as clients do, but reject Unix sockets, which carry no token."""
    url = parse_api_url(text)
    try:
        if not text.startswith("https://"):
            model.check_loopback(url.address)
    except ValueError as error:
        raise ValueError(f"{error}, or https://{url.authority}{url.base_path}") from error
    return text


def _validate_cron(line: str) -> str:
    problem = schedule.find_cron_error(line)
    if problem:
        raise ValueError(f"{line!r} {problem}")
    return line


def _validate_time_zone(name: str) -> str:
    problem = schedule.find_timezone_error(name)
    if problem:
        raise ValueError(f"{name!r} {problem}")
    return name


def _normalize_recipient(text: str) -> str:
    return str(recipients.Recipient.parse(text))


def _parse_absolute_path(text: object) -> object:
    if isinstance(text, str):
        if not text.startswith("/"):
            raise ValueError(f"{text!r} is not an absolute path; it must start with /")
        return Path(text)
    return text


def _wrap_in_list(value: object) -> object:
    return value if isinstance(value, list) else [value]


Name = Annotated[str, AfterValidator(check_name)]
Address = Annotated[str, AfterValidator(_validate_address)]
ApiAddress = Annotated[str, AfterValidator(_validate_api_address)]
Cron = Annotated[str, AfterValidator(_validate_cron)]
Zone = Annotated[str, AfterValidator(_validate_time_zone)]
Recipient = Annotated[str, AfterValidator(_normalize_recipient)]
AbsolutePath = Annotated[Path, BeforeValidator(_parse_absolute_path, json_schema_input_type=str)]
Bucket = Annotated[str, Field(min_length=3, max_length=63), AfterValidator(check_bucket)]
Periods = Annotated[int, Field(ge=0, le=10_000)]
SecretText = Annotated[str, AfterValidator(model.Secret)]


class Cluster(Block):
    name: Name = "heroctl"
    bootstrap_expect: Annotated[int, Field(ge=1, le=9)] | None = None


class Node(Block):
    name: Name = "node-1"
    data_dir: AbsolutePath = model.DEFAULT_DATA_DIR


class Raft(Block):
    listen: Address = f"127.0.0.1:{model.RAFT_PORT}"
    advertise: Address | None = None
    peers: dict[Name, Address] = {}
    election_timeout_ms: Annotated[
        int, Field(ge=model.ELECTION_TIMEOUT_MS[0], le=model.ELECTION_TIMEOUT_MS[1])
    ] = 1000


class Api(Block):
    listen: Address = f"127.0.0.1:{model.API_PORT}"
    socket: AbsolutePath | None = None
    metrics_require_token: bool = False


class Tls(Block):
    ca_file: AbsolutePath | None = None
    cert_file: AbsolutePath | None = None
    key_file: AbsolutePath | None = None


class Secrets(Block):
    key_file: AbsolutePath | None = None


class Limits(Block):
    api_body_bytes: Annotated[int, Field(ge=65_536, le=16_777_216)] = limits.API_BODY_BYTES
    api_threads: Annotated[int, Field(ge=2, le=256)] = 16
    api_connections: Annotated[int, Field(ge=16, le=100_000)] = limits.API_CONNECTIONS
    api_requests_per_s: Annotated[int, Field(ge=1, le=1_000_000)] = limits.API_REQUESTS_PER_S
    api_strangers_per_s: Annotated[int, Field(ge=1, le=1_000_000)] = (
        limits.API_UNAUTHENTICATED_PER_S
    )
    node_silence_s: Annotated[int, Field(ge=1, le=86_400)] = 60


class Log(Block):
    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["text", "json"] = "text"


class Storage(Block):
    type: Literal["s3", "local"]
    name: Name | None = None  # load.py generates the default.
    bucket: Bucket | None = None
    region: Annotated[str, Field(pattern="^[A-Za-z0-9-]{1,63}$")] | None = None
    prefix: str = ""
    access_key_id: str | None = None
    access_key_id_file: AbsolutePath | None = None
    secret_access_key: SecretText | None = None
    secret_access_key_file: AbsolutePath | None = None
    endpoint_url: Annotated[str, Field(pattern=r"^https?://[^/?#\s]+[^?#\s]*$")] | None = None
    ca_file: AbsolutePath | None = None
    addressing_style: Literal["auto", "path", "virtual"] = "auto"
    provider: Literal["aws", "r2", "b2", "wasabi", "minio"] | None = None
    proxy_url: Annotated[str, Field(pattern="^https?://[^@/]+$")] | None = None
    timeout_s: Annotated[int, Field(ge=1, le=3_600)] = 120
    connections: Annotated[int, Field(ge=1, le=16)] | None = None
    server_side_encryption: Literal["AES256", "aws:kms"] | None = None
    kms_key_id: str | None = None
    path: AbsolutePath | None = None
    offsite: bool = False
    medium: str | None = None

    @model_validator(mode="after")
    def _check_key_combinations(self) -> Self:
        required_key = "bucket" if self.type == "s3" else "path"
        if getattr(self, required_key) is None:
            raise ValueError(f"a destination of type {self.type} needs the key {required_key}")
        if self.type == "local" and (s3_keys := sorted(filter(self._is_set, _S3_ONLY_KEYS))):
            raise ValueError(f"a destination of type local does not accept {', '.join(s3_keys)}")
        for key in ("access_key_id", "secret_access_key"):
            if getattr(self, key) is not None and getattr(self, key + "_file") is not None:
                raise ValueError(f"{key} and {key}_file are both given; allowed: one of them")
        if bool(self.access_key_id or self.access_key_id_file) != bool(
            self.secret_access_key or self.secret_access_key_file
        ):
            raise ValueError("access_key_id and secret_access_key must be set together")
        if self.kms_key_id and self.server_side_encryption != "aws:kms":
            raise ValueError("kms_key_id needs server_side_encryption: aws:kms")
        # R2 displays the endpoint with the bucket appended. Objects would then be stored one level
        # deeper, where no listing finds them.
        if urlsplit(self.endpoint_url or "").path.rstrip("/").endswith(f"/{self.bucket}"):
            raise ValueError(f"endpoint_url ends with the bucket name; remove /{self.bucket}")
        resolve_endpoint(self.provider, self.endpoint_url, self.region)
        return self

    def _is_set(self, key: str) -> bool:
        """Return whether `key` differs from its default, which `config show` also prints."""
        return bool(getattr(self, key) != type(self).model_fields[key].default)


_S3_ONLY_KEYS: Final = frozenset(Storage.model_fields) - {
    "type",
    "name",
    "path",
    "offsite",
    "medium",
}


class RestoreTest(Block):
    enabled: bool = False
    schedule: Cron = "0 4 1 * *"
    target: Name | None = None
    max_age_days: Annotated[int, Field(ge=1, le=3_650)] | None = None


class Keep(Block):
    daily: Periods = 0
    weekly: Periods = 0
    monthly: Periods = 0
    yearly: Periods = 0


class Continuous(Block):
    every_s: Annotated[int, Field(ge=1, le=3_600)] = 60
    keep_days: Annotated[int, Field(ge=1, le=365)] = 7


class Backup(Block):
    enabled: bool = False
    schedule: Cron = "0 3 * * *"
    timezone: Zone = "UTC"
    jitter_s: Annotated[int, Field(ge=0, le=86_400, alias="jitter")] = 0
    retention_days: Annotated[int, Field(ge=1, le=36_500)] = 30
    keep_at_least: Annotated[int, Field(ge=1, le=10_000)] = 3
    keep: Keep = Keep()
    max_age_hours: Annotated[int, Field(ge=1, le=87_600)] | None = None
    storage: Annotated[
        list[Storage],
        BeforeValidator(_wrap_in_list, json_schema_input_type=Storage | list[Storage]),
    ] = []
    encryption_key_file: Annotated[
        list[AbsolutePath], BeforeValidator(_wrap_in_list, json_schema_input_type=str | list[str])
    ] = []
    encryption_recipients: Annotated[list[Recipient], Field(max_length=16)] = []
    test_restore: RestoreTest = RestoreTest()
    continuous: Continuous | None = None


_REQUIRED_CHANNEL_KEYS = {
    "smtp": ("server", "sender", "to")
}  # Other channel types need url or url_file.
_WEB_URL: Final = re.compile(r"https?://[^/?#\s]")
_ANY_URL: Final = re.compile(r"[\w.+-]+://")


class AlertChannel(Block):
    type: Literal["webhook", "slack", "smtp", "apprise"]
    name: Name
    url: SecretText | None = None
    url_file: AbsolutePath | None = None
    signing_key_file: AbsolutePath | None = None
    server: Address | None = None
    sender: str | None = None
    to: list[str] = []
    user: str | None = None
    password_file: AbsolutePath | None = None

    @model_validator(mode="after")
    def _check_key_combinations(self) -> Self:
        if self.url is not None and self.url_file is not None:
            raise ValueError("url and url_file are both given; allowed: one of them")
        for key in _REQUIRED_CHANNEL_KEYS.get(self.type, () if self.url_file else ("url",)):
            if not getattr(self, key):
                raise ValueError(f"a channel of type {self.type} needs the key {key}")
        # The URL may be a secret, so it is never quoted. The placeholder that `config show` prints
        # is reported later, as a warning.
        url = cast("model.Secret | None", self.url)
        if url is not None and url.value != HIDDEN:
            pattern, rule = _WEB_URL, "https:// or http://, and then a host"
            if self.type == "apprise":
                pattern, rule = _ANY_URL, "as in ntfy://TOPIC"
            if not pattern.match(url.value):
                raise ValueError(f"the url of {self.name} is not valid; allowed: {rule}")
        if (self.user is None) != (self.password_file is None):
            raise ValueError("user and password_file must be set together; allowed: both or none")
        return self


class NamedCluster(Block):
    addr: ApiAddress
    token_file: AbsolutePath | None = None
    ca_file: AbsolutePath | None = None


class Drill(Block):
    may_be_wiped: bool = False
    token_file: AbsolutePath | None = None


class Config(Block):
    cluster: Cluster = Cluster()
    node: Node = Node()
    raft: Raft = Raft()
    api: Api = Api()
    tls: Tls = Tls()
    secrets: Secrets = Secrets()
    limits: Limits = Limits()
    log: Log = Log()
    backup: Backup = Backup()
    alerts: list[AlertChannel] = []
    clusters: dict[Name, NamedCluster] = {}
    drill: Drill = Drill()
