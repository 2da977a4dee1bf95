"""One bucket as boto3 sees it: credentials, retries, and errors in our words. The door of boto3.

boto3's own checksums are off: over TLS they fail on most stores that are not AWS. In their place
each body travels with Content-MD5, which the server compares, and a signature over its SHA-256.

AWS takes this older way as well. So there is one way for all providers, and no key for a checksum
mode that somebody could set wrongly. Retries are ours, so that each try is signed anew, with
credentials that may have changed, and so that silence and not duration ends a transfer.

What the store compared when the bytes came is a better proof than a HEAD, which gives back the
digest that we wrote beside the object; and it needs no right to read. So a copy counts that was
stored with a key that may only write.
"""

from __future__ import annotations

import io
import random
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

import boto3
from botocore import exceptions as boto
from botocore.config import Config

from ...base.clock import clock_first, is_by_date
from ...base.secret_files import read_secret
from ...config.model import Storage
from ...config.s3_providers import endpoint_of, provider_of
from ...errors import FileFault, StorageDenied, StorageUnavailable
from ...version import __version__
from .base import Progress
from .s3_errors import KEY_HINT, Answer, Patience, Refusal, Then, refusal

CONNECT_S: Final = 10
_LOOK_AGAIN_S: Final = 60
_NO_CREDENTIALS: Final = (
    boto.NoCredentialsError,
    boto.PartialCredentialsError,
    boto.CredentialRetrievalError,
    boto.TokenRetrievalError,
)
_NO_ANSWER: Final = (
    boto.ConnectionError,
    boto.HTTPClientError,
    boto.ResponseStreamingError,
    boto.IncompleteReadError,
)

T = TypeVar("T")


class Body(io.BytesIO):
    """The bytes of one request, which tell how far they were sent: each once, also when the
    request is made again. What is read for the signature does not count."""

    def __init__(self, data: bytes, progress: Progress) -> None:
        super().__init__(data)
        self._progress = progress
        self._told = 0
        self._is_signed = False
        self.stopped: BaseException | None = None  # boto3 would hide this error

    def start(self) -> None:
        """The request is made, once more perhaps."""
        self.seek(0)
        self._is_signed = False

    def signed(self) -> None:
        """From here on the bytes are read to be sent."""
        self._is_signed = True

    def read(self, size: int | None = -1, /) -> bytes:
        data = super().read(size)
        new = self.tell() - self._told
        if self._is_signed and new > 0:
            self._told += new
            try:
                self._progress(new)
            except BaseException as error:
                self.stopped = error
                raise
        return data


class Client:
    """The bucket of one storage, for any thread."""

    def __init__(self, config: Storage, patience: Patience) -> None:
        self._config = config
        self._patience = patience
        self._lock = threading.Lock()
        self._made: Any = None
        self._made_s = 0.0
        self._keys: tuple[str | None, str | None] = (None, None)
        provider = provider_of(config.provider, config.endpoint_url)
        self.connections = config.connections or provider.connections

    def call(self, operation: str, **parameters: object) -> dict[str, Any]:
        """The server's answer to one operation of boto3's client; raises a StorageError."""

        def ask(client: Any) -> dict[str, Any]:
            body = parameters.get("Body")
            if isinstance(body, Body):
                body.start()
            try:
                call = getattr(client, operation)
                answer: dict[str, Any] = call(Bucket=self._config.bucket, **parameters)
            except boto.HTTPClientError as error:
                if isinstance(body, Body) and body.stopped:
                    raise body.stopped from error
                raise
            return answer

        return self.attempt(operation, parameters, ask)

    def attempt(self, operation: str, about: Mapping[str, object], ask: Callable[[Any], T]) -> T:
        """What `ask` gives for boto3's client, called again while `operation` may yet succeed; it
        is `about` a Key, perhaps with a VersionId."""
        key = str(about.get("Key", ""))
        operation += "_version" if "VersionId" in about else ""
        waits = list(self._patience.waits_s)
        while True:
            client = self._client()
            try:
                return ask(client)
            except (boto.BotoCoreError, boto.ClientError) as error:
                refused = self._refusal(operation, key, error)
                if refused.then is Then.RENEW and self._has_news(client):
                    continue
                if refused.then is not Then.RETRY or not waits:
                    raise refused.error from error
                time.sleep(waits.pop(0) * random.uniform(0.5, 1.0))

    def _client(self) -> Any:
        with self._lock:
            if self._made is None:
                self._keys, self._made_s = _credentials(self._config), time.monotonic()
                self._made = self._make(*self._keys)
            return self._made

    def _has_news(self, client: Any) -> bool:
        """Whether the next call has other credentials than `client`. Those that the AWS tools find
        are looked for once a minute: that takes 0.3 s, and many refusals may come in a row."""
        keys = _credentials(self._config)
        with self._lock:
            if self._made is client:
                is_old = time.monotonic() - self._made_s > _LOOK_AGAIN_S
                if keys == self._keys and not (keys == (None, None) and is_old):
                    return False
                self._made = None
            return True

    def _make(self, key_id: str | None, secret: str | None) -> Any:
        config = self._config
        provider = provider_of(config.provider, config.endpoint_url)
        proxies = {"http": config.proxy_url, "https": config.proxy_url}
        settings = Config(
            signature_version="s3v4",
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"addressing_style": config.addressing_style, "payload_signing_enabled": True},
            retries={"mode": "standard", "total_max_attempts": 1},  # ours are in attempt()
            connect_timeout=CONNECT_S,
            read_timeout=self._patience.silence_s or config.timeout_s,
            max_pool_connections=2 * self.connections,
            tcp_keepalive=True,
            proxies=proxies if config.proxy_url else None,
            user_agent_extra=f"heroctl/{__version__}",
        )
        self._check_authority()
        try:
            client = boto3.Session().client(
                "s3",
                region_name=config.region or provider.region,
                endpoint_url=endpoint_of(config.provider, config.endpoint_url, config.region),
                verify=None if config.ca_file is None else str(config.ca_file),
                aws_access_key_id=key_id,
                aws_secret_access_key=secret,
                config=settings,
            )
        except (boto.BotoCoreError, ValueError, OSError) as error:
            raise StorageDenied(
                f"{config.name}: {error}", hint="check the keys of this storage"
            ) from error
        client.meta.events.register_last("request-created.s3", _is_signed)
        return client

    def _check_authority(self) -> None:
        """StorageDenied for a ca_file that is none: the library would say that nobody answers."""
        path = self._config.ca_file
        try:
            if path is not None:
                ssl.create_default_context(cafile=path)
        except OSError as error:
            why = "has no certificate" if isinstance(error, ssl.SSLError) else error.strerror
            text = f"{self._config.name}: ca_file {path}: {why}"
            raise StorageDenied(
                text, hint="name the certificate of the store's authority"
            ) from error

    def _refusal(self, operation: str, key: str, error: Exception) -> Refusal:
        name, url = self._config.name, f"s3://{self._config.bucket}/{key}"
        if isinstance(error, boto.ClientError):
            return refusal(name, url, operation, _answer(error.response))
        if isinstance(error, _NO_CREDENTIALS):
            hint = "set access_key_id and secret_access_key, or what the AWS tools read"
            return Refusal(StorageDenied(f"{name}: there are no credentials for {url}", hint=hint))
        if isinstance(getattr(error, "kwargs", {}).get("error"), ValueError):
            text = f"{name}: a key of this storage has a character that no key has"
            return Refusal(StorageDenied(text, hint=KEY_HINT))  # and is not repeated
        cause = _system_error(error)
        if isinstance(cause, ssl.SSLCertVerificationError):
            text = f"{name}: the certificate of the server is not valid: {cause.verify_message}"
            why = cause.verify_message
            whose = (
                "its owner has to renew it"
                if is_by_date(why)
                else "name its authority with ca_file"
            )
            return Refusal(StorageUnavailable(text, hint=clock_first(why, whose)))
        if isinstance(error, _NO_ANSWER):
            words = str((cause and cause.strerror) or cause or error).lower()
            text = f"{name}: no answer for {url} at {self._tried(error)}: {words}"
            hint = "check endpoint_url, the network and the proxy"
            return Refusal(StorageUnavailable(text, hint=hint), Then.RETRY)
        return Refusal(StorageDenied(f"{name}: {error}", hint="check the keys of this storage"))

    def _tried(self, error: Exception) -> str:
        """The address that did not answer: of the proxy, of the request, or of the client, without
        what else stands in it."""
        told = getattr(error, "kwargs", {})
        known = (told.get("proxy_url"), told.get("endpoint_url"), self._client().meta.endpoint_url)
        url = next(url for url in map(urlsplit, filter(None, known)) if url.netloc)
        return f"{url.scheme}://{url.netloc.rpartition('@')[2]}"


def _is_signed(request: Any, **_: object) -> None:
    """Hears of every request, last of all."""
    if isinstance(request.body, Body):
        request.body.signed()


def _credentials(config: Storage) -> tuple[str | None, str | None]:
    """Access key and secret as configured; None twice: boto3 looks where the AWS tools do."""
    key_id, secret = config.access_key_id, None
    if config.secret_access_key is not None:
        secret = config.secret_access_key.value.strip()  # a block of YAML ends with a line break
    if key_id is not None:
        key_id = key_id.strip()
    if config.access_key_id_file is not None:
        key_id = _line(config, config.access_key_id_file)
    if config.secret_access_key_file is not None:
        secret = _line(config, config.secret_access_key_file)
    return key_id, secret


def _line(config: Storage, path: Path) -> str:
    """What a file of one line says."""
    try:
        return read_secret(path)
    except FileFault as error:
        raise StorageDenied(f"{config.name}: {error}", hint=error.hint or KEY_HINT) from error


def _answer(response: Mapping[str, Any]) -> Answer:
    """The facts of a refusal."""
    told, facts = response.get("Error", {}), response.get("ResponseMetadata", {})
    try:
        date = parsedate_to_datetime(facts["HTTPHeaders"]["date"])
        skew_s = time.time() - date.timestamp()
    except (KeyError, ValueError, TypeError):
        skew_s = 0.0
    status = int(facts.get("HTTPStatusCode", 0))
    return Answer(status, str(told.get("Code", status)), str(told.get("Message", "")), skew_s)


def _system_error(error: BaseException | None) -> OSError | None:
    """What the system or TLS said, somewhere below the errors of the libraries."""
    while error is not None:
        if isinstance(error, OSError) and not isinstance(error, boto.BotoCoreError):
            return error
        error = error.__cause__ or error.__context__
    return None
