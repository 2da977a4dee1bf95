"""The alerts of one node, with the channels of its configuration."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from ..alerts.acknowledgements import Acknowledgements
from ..alerts.alerts import Alerts
from ..alerts.message import Channel
from ..alerts.observer import Observer
from ..base.clock import Clock
from ..base.formatting import in_command
from ..base.secret_files import read_secret
from ..base.text import from_base64
from ..catalogue.backups import Backups
from ..catalogue.tasks import Tasks
from ..config.model import AlertChannel, Config, Secret
from ..errors import ChannelError, FileFault
from ..raft.datadir.directory import DataFolder
from ..raft.interface import Replicator
from ..raft.network.credentials import Credentials
from .backups import NodeBackups

_KEY_PREFIX: Final = "whsec_"  # other senders of signed webhooks hand their keys out with it


def open_alerts(
    config: Callable[[], Config],
    replicator: Replicator,
    records: Backups,
    tasks: Tasks,
    backing_up: NodeBackups,
    folder: DataFolder,
    credentials: Credentials | None,
    clock: Clock,
) -> Alerts:
    """Not started yet. The channels are those of now, the rest is as `config` then says."""

    def since_ms() -> int | None:
        return None if folder.header is None else folder.header.created_ms

    def certificates() -> Mapping[str, int]:
        if credentials is None:
            return {}
        tls, contexts = config().tls, credentials.contexts
        ends = {tls.cert_file: contexts.node_expires_s, tls.ca_file: contexts.authority_expires_s}
        return {str(path): int(end_s * 1000) for path, end_s in ends.items()}

    now, began_s = config(), clock.monotonic_s()
    observer = Observer(
        now.node.name,
        folder.path,
        replicator,
        since_ms,
        certificates,
        lambda: config().backup,
        records,
        lambda: backing_up.uncopied_key,
        lambda: clock.monotonic_s() - began_s,
        backing_up.exposed,
        tasks,
    )
    return Alerts(
        replicator,
        observer.facts,
        Acknowledgements(records, now.node.name),
        [open_channel(entry) for entry in now.alerts],
        folder.path / "alerts",
        clock,
        cluster=now.cluster.name,
        node=now.node.name,
    )


def open_channel(entry: AlertChannel) -> Channel:
    """It reads its files for each message: a new password counts at once, and a missing one is a
    failure that people see, not a server that does not start."""
    from ..alerts.channels import Apprise, Mail, Webhook, slack  # only where there are some

    if entry.type == "smtp":
        server, sender = entry.server or "", entry.sender or ""
        path = entry.password_file
        password = str if path is None else lambda: _read(path, has_any_text=True)
        return Mail(entry.name, server, sender, entry.to, entry.user, password)
    url = _text_of(entry.url, entry.url_file)
    if entry.type == "apprise":
        return Apprise(entry.name, url)
    if entry.type == "slack":
        return Webhook(entry.name, url, slack)
    key_file = entry.signing_key_file
    return Webhook(entry.name, url, key=None if key_file is None else lambda: _key_in(key_file))


def _text_of(value: Secret | None, path: Path | None) -> Callable[[], str]:
    """Gives the secret, or what the file says at that moment."""
    if value is not None:
        return lambda: value.value
    return lambda: "" if path is None else _read(path)


def _read(path: Path, *, has_any_text: bool = False) -> str:
    try:
        text = read_secret(path, has_any_text=has_any_text)
    except FileFault as error:
        raise ChannelError(error.message, hint=error.hint) from error
    if not text.isascii():
        raise ChannelError(f"{path} is no line of ASCII")
    return text


def _key_in(path: Path) -> bytes:
    try:
        return from_base64(_read(path).removeprefix(_KEY_PREFIX))
    except ValueError:
        hint = f"make one with: heroctl key generate {in_command(path)}"
        raise ChannelError(f"{path} is not base64", hint=hint) from None
