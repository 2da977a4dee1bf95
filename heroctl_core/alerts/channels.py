"""Notification channels: webhooks, chat services, email, and other services through Apprise.

Webhooks are signed as specified by https://www.standardwebhooks.com, so receivers can verify them
with an existing library. Apprise tracks the changing APIs of about a hundred services. It is
optional (`pip install 'heroctl[alerts]'`), because it adds six packages and the other channels need
only the standard library.
"""

from __future__ import annotations

import base64
import hmac
import http.client
import json
import logging
import re
import smtplib
import ssl
import time
import urllib.parse
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.message import EmailMessage
from email.policy import default
from email.utils import format_datetime
from typing import Any, Final

from ..base.addresses import is_loopback, split_address
from ..base.formatting import describe_error
from ..base.hidden_values import HiddenBytes, HiddenText, hide
from ..errors import ChannelError
from .hidden_target import post_json
from .message import CHANNEL_TIMEOUT_S, AlertMessage

RETRY_AFTER_MAX_S: Final = 3_600  # A bad Retry-After must not silence a channel for days.
CHAT_BYTES_MAX: Final = 4_000  # By default, Rocket.Chat refuses more than 5,000 characters.
# These statuses may concern only one message. A firewall that dislikes its text responds with 403.
_REFUSAL_STATUSES: Final = frozenset({400, 403, 406, 413, 422, 451})
_URL_WITH_CREDENTIALS: Final = re.compile(r"(https?://)([^/?#]*)@(.*)", re.DOTALL)
# Slack explains an error with a code such as channel_is_archived. Any other body may quote the URL.
_ERROR_CODE: Final = re.compile(r"[a-z]+(?:_[a-z]+)+")
_ERROR_CODE_BYTES_MAX: Final = 64
# Slack treats these characters as markup.
_SLACK_ESCAPES: Final = (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"))
_SEVEN_BIT: Final = default.clone(cte_type="7bit")  # A server may not support 8BITMIME (RFC 6152).
TLS_PORT: Final = 465  # This port uses implicit TLS (RFC 8314). Other ports use STARTTLS.
_UNTRUSTED_MAIL_HINT: Final = (
    "add the server's CA to the system's certificates; if the server runs on this machine, "
    "use localhost without a user"
)


@dataclass(frozen=True, slots=True)
class Webhook:
    """A channel that POSTs each message as JSON, in the format that `body` produces.

    `url` and `key` are called for every message, so the files behind them can be replaced at any
    time. Proxy settings come from the environment, as with curl.
    """

    name: str
    url: Callable[[], str] = field(repr=False)
    body: Callable[[AlertMessage], Mapping[str, Any]] = AlertMessage.to_json
    key: Callable[[], bytes] | None = field(default=None, repr=False)

    def send(self, message: AlertMessage) -> None:
        """POST the message, and raise ChannelError unless the response status is 2xx.

        Redirects are not followed, because the body would be lost.
        """
        content = json.dumps(self.body(message)).encode()
        headers = {"Content-Type": "application/json", "User-Agent": "heroctl"}
        if self.key is not None:
            headers |= build_signature_headers(
                self.key(), message.message_id, int(time.time()), content
            )
        url = hide(self.url())
        if not url.startswith(("https://", "http://")):
            raise ChannelError("its url does not begin with https:// or http://")
        bare_url, authorization = _split_credentials(url)
        status, retry_after, code = _send_http_post(bare_url, content, headers | authorization)
        if not 200 <= status < 300:
            phrase = http.client.responses.get(status, "")
            reason = f": {code}" if code and code not in url else ""
            error = ChannelError(f"the response was {status} {phrase}{reason}")
            error._is_refusal = status in _REFUSAL_STATUSES
            error.retry_after_s = min(int(retry_after), RETRY_AFTER_MAX_S)
            raise error


def build_slack_body(message: AlertMessage) -> Mapping[str, str]:
    """Return the webhook body for a chat service. A text that is too long is truncated."""
    text = _encode_slack_text(message)
    if len(text) > CHAT_BYTES_MAX:
        text = text[: CHAT_BYTES_MAX - 3] + b"..."
    return {"text": text.decode(errors="ignore")}  # The cut may have split a character.


def _encode_slack_text(message: AlertMessage) -> bytes:
    text = f"*{message.title}*\n{message.text}"
    for character, escaped in _SLACK_ESCAPES:
        text = text.replace(character, escaped)
    return text.encode(errors="replace")


@dataclass(frozen=True, slots=True)
class Chat(Webhook):
    """A webhook of Slack, Mattermost, Rocket.Chat or a compatible service."""

    body: Callable[[AlertMessage], Mapping[str, Any]] = build_slack_body

    def is_too_long(self, message: AlertMessage) -> bool:
        return len(_encode_slack_text(message)) > CHAT_BYTES_MAX


def _split_credentials(url: str) -> tuple[str, dict[str, str]]:
    """Return the URL without `user:password@`, and the header that carries them (RFC 7617).

    urllib would take the credentials for a part of the host name.
    """
    match = _URL_WITH_CREDENTIALS.fullmatch(url)
    if match is None:
        return url, {}
    scheme, credentials, rest = match.groups()
    user, _, password = credentials.partition(":")
    decoded = urllib.parse.unquote_to_bytes(f"{user}:{password}".encode(errors="surrogateescape"))
    authorization = HiddenText(f"Basic {base64.b64encode(decoded).decode()}")
    return HiddenText(scheme + rest), {"Authorization": authorization}


def build_signature_headers(
    key: bytes, message_id: str, time_s: int, content: bytes
) -> dict[str, str]:
    """Return the Standard Webhooks headers that authenticate the sender and the send time."""
    signed = f"{message_id}.{time_s}.".encode() + content
    digest = base64.b64encode(hmac.digest(key, signed, "sha256")).decode()
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(time_s),
        "webhook-signature": f"v1,{digest}",
    }


def _send_http_post(url: str, content: bytes, headers: Mapping[str, str]) -> tuple[int, str, str]:
    """Send a POST request and return the response's status, Retry-After seconds and error code.

    The URL may be secret, so it appears neither in errors nor in their causes.
    """
    try:
        with post_json(url, content, headers, CHANNEL_TIMEOUT_S) as response:
            retry_after = response.headers.get("Retry-After", "")
            seconds = retry_after if re.fullmatch("[0-9]{1,9}", retry_after) else "0"
            code = _read_error_code(response) if response.status >= 400 else ""
            return int(response.status), seconds, code
    except (OSError, http.client.HTTPException, ValueError) as error:
        raise ChannelError(_describe_http_error(error)) from None


def _read_error_code(response: http.client.HTTPResponse) -> str:
    """Return the body if it is an error code, and otherwise an empty string."""
    try:
        body = HiddenBytes(response.read1(_ERROR_CODE_BYTES_MAX + 1))
    except (OSError, http.client.HTTPException, ValueError):
        return ""  # The status and Retry-After still apply.
    code = HiddenText(body.decode(errors="replace").strip())
    return code if len(body) <= _ERROR_CODE_BYTES_MAX and _ERROR_CODE.fullmatch(code) else ""


def _describe_http_error(error: Exception) -> str:
    reason = getattr(error, "reason", error)  # urllib wraps the underlying error.
    if isinstance(reason, OSError):
        return getattr(reason, "verify_message", "") or describe_error(reason)
    unusable = isinstance(error, ValueError | http.client.InvalidURL | OSError)
    return "its url cannot be used" if unusable else "the response was not valid HTTP"


@dataclass(frozen=True, slots=True)
class Mail:
    """A channel that sends email through the SMTP server at `server`.

    It uses TLS if the server offers it, and never sends a password without TLS.
    """

    name: str
    server: str
    sender: str
    to: tuple[str, ...]
    user: str | None = None
    password: Callable[[], str] = field(default=str, repr=False)

    def send(self, message: AlertMessage) -> str | None:
        """Send the message as an email, and describe any recipients that were rejected."""
        try:
            with self._connect_to_smtp_server() as server:
                if self.user is not None:
                    server.login(self.user, self.password())
                refused = server.send_message(self._build_email(message))
        except smtplib.SMTPAuthenticationError as error:
            raise ChannelError(f"user or password refused ({error.smtp_code})") from None
        except smtplib.SMTPRecipientsRefused as error:
            raise ChannelError(_describe_rejected_recipients(error.recipients)) from None
        except smtplib.SMTPResponseException as error:
            failure = ChannelError(f"{error.smtp_code} {_decode_smtp_reply(error.smtp_error)}")
            is_permanent = error.smtp_code >= 500
            failure._is_refusal = is_permanent and isinstance(error, smtplib.SMTPDataError)
            raise failure from None
        except ssl.SSLCertVerificationError as error:
            raise ChannelError(error.verify_message, hint=_UNTRUSTED_MAIL_HINT) from None
        except (smtplib.SMTPException, OSError, ValueError) as error:
            raise ChannelError(describe_error(error)) from None
        return _describe_rejected_recipients(refused) if refused else None

    @contextmanager
    def _connect_to_smtp_server(self) -> Iterator[smtplib.SMTP]:
        host, port = split_address(self.server)
        tls_context = self._create_tls_context()
        server: smtplib.SMTP
        if port == TLS_PORT:
            server = smtplib.SMTP_SSL(host, port, timeout=CHANNEL_TIMEOUT_S, context=tls_context)
        else:
            server = smtplib.SMTP(host, port, timeout=CHANNEL_TIMEOUT_S)
        with closing(server):
            if port != TLS_PORT:
                self._start_tls(server, tls_context)
            try:
                yield server
            finally:
                # An error here must neither fail an accepted mail nor hide an earlier error.
                with suppress(smtplib.SMTPException, OSError):
                    server.quit()

    def _create_tls_context(self) -> ssl.SSLContext:
        """Return a context that verifies the server, unless it is local and gets no password.

        As installed, Exim and Postfix offer STARTTLS with a self-signed certificate. Refusing it
        would lose every alert, and protect nothing on the loopback interface.
        """
        context = ssl.create_default_context()
        if self.user is None and is_loopback(self.server):
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context

    def _start_tls(self, server: smtplib.SMTP, tls_context: ssl.SSLContext) -> None:
        server.ehlo_or_helo_if_needed()
        if server.has_extn("starttls"):
            server.starttls(context=tls_context)
        elif self.user is not None:
            raise ChannelError(
                "the server does not offer STARTTLS, which is required to send a password"
            )

    def _build_email(self, message: AlertMessage) -> EmailMessage:
        mail = EmailMessage(_SEVEN_BIT)
        mail["Subject"] = message.title
        mail["From"] = self.sender
        mail["To"] = ", ".join(self.to)
        mail["Date"] = format_datetime(datetime.fromtimestamp(message.time_ms / 1000, tz=UTC))
        mail["Message-ID"] = f"<{message.message_id}@{self.sender.rpartition('@')[2]}>"
        # This suppresses out-of-office replies (RFC 3834).
        mail["Auto-Submitted"] = "auto-generated"
        # A file name that is not UTF-8 would otherwise keep the whole message from being sent.
        mail.set_content(message.text.encode(errors="replace").decode() + "\n")
        return mail


RejectedRecipients = dict[str, tuple[int, bytes]]


def _describe_rejected_recipients(refused: RejectedRecipients) -> str:
    return ", ".join(
        f"{recipient}: {code} {_decode_smtp_reply(reply)}"
        for recipient, (code, reply) in refused.items()
    )


def _decode_smtp_reply(reply: bytes | str) -> str:
    return reply.decode(errors="replace") if isinstance(reply, bytes) else reply


@dataclass(frozen=True, slots=True)
class Apprise:
    """A channel that sends to the Apprise service named by `url`, such as ntfy://TOPIC."""

    name: str
    url: Callable[[], str] = field(repr=False)

    def send(self, message: AlertMessage) -> None:
        """Send the message through Apprise, or raise ChannelError."""
        try:
            import apprise
        except ImportError as error:
            raise ChannelError(
                "Apprise is not installed", hint="pip install 'heroctl[alerts]'"
            ) from error
        url = hide(self.url())
        service = apprise.Apprise()
        with _disable_logger(apprise.LOGGER_NAME):
            try:
                is_known = service.add(str(url))
                for plugin in service:
                    # This is the default.
                    if plugin.overflow_mode == apprise.OverflowMode.UPSTREAM:
                        plugin.overflow_mode = apprise.OverflowMode.SPLIT
                is_accepted = is_known and service.notify(title=message.title, body=message.text)
            except Exception as error:  # noqa: BLE001
                # Plugins may raise anything, and the error text may contain the secret URL.
                raise ChannelError(f"Apprise failed: {type(error).__name__}") from None
        if not is_known:
            raise ChannelError("Apprise does not recognize the service in this url")
        if not is_accepted:
            raise ChannelError("the service did not accept the notification")


@contextmanager
def _disable_logger(logger: str) -> Iterator[None]:
    """Disable a logger inside the block, because Apprise logs URLs that it cannot parse."""
    log = logging.getLogger(logger)
    was_disabled = log.disabled
    log.disabled = True
    try:
        yield
    finally:
        log.disabled = was_disabled
