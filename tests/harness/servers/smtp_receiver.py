"""A real SMTP server for tests."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from email.message import Message
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Message as MailHandler
from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

from heroctl_core.base.local_ports import find_free_ports


class Mailbox(MailHandler):
    """An SMTP handler that keeps each mail and rejects recipients named `nobody`, and spam."""

    def __init__(self) -> None:
        super().__init__()
        self.address = ""
        self.mails: list[Message] = []
        self.had_tls: list[bool] = []
        self.quit_reply = "221 Bye"

    def handle_message(self, message: Message) -> None:
        self.mails.append(message)

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:
        if b"lottery" in (envelope.original_content or b""):
            return "554 this looks like spam"
        return await super().handle_DATA(server, session, envelope)

    async def handle_QUIT(self, server: SMTP, session: Session, envelope: Envelope) -> str:
        return self.quit_reply

    async def handle_RCPT(
        self, server: SMTP, session: Session, envelope: Envelope, address: str, _: list[str]
    ) -> str:
        self.had_tls.append(session.ssl is not None)
        if address.startswith("nobody"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"


@contextmanager
def mailbox(tls: ssl.SSLContext | None = None) -> Iterator[Mailbox]:
    """Run an SMTP server, with STARTTLS and password authentication if `tls` is given."""
    box = Mailbox()

    def login(_: SMTP, __: Session, ___: Envelope, ____: str, data: LoginPassword) -> AuthResult:
        return AuthResult(success=data.password == b"s3cret", handled=False)

    controller = Controller(
        box,
        hostname="127.0.0.1",
        port=find_free_ports(1)[0],
        tls_context=tls,
        authenticator=login,
        auth_require_tls=True,
    )
    controller.start()
    box.address = f"127.0.0.1:{controller.port}"
    try:
        yield box
    finally:
        controller.stop()


def private(path: Path, text: str) -> Path:
    """Write a file that only its owner can read."""
    path.write_text(text, encoding="utf-8")
    path.chmod(0o600)
    return path
