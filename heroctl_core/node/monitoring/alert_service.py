"""Build a node's alert service and its notification channels from the configuration."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...alerts.acknowledgements import Acknowledgements
from ...alerts.alerts import Alerts
from ...alerts.function_channel import AlertFunction, open_function_channels
from ...alerts.join_receipts import JoinReceipts
from ...alerts.message import NotificationChannel
from ...base.files.secret_files import read_secret
from ...base.formatting import shell_quote
from ...base.hidden_values import HiddenText
from ...base.memory_limit import get_memory_limit
from ...base.text import from_base64
from ...config.model import AlertChannel, Config, Secret
from ...errors import ChannelError, FileFault
from ..parts import NodeParts

if TYPE_CHECKING:
    from ...alerts.observer import Observer
    from ...raft.generations.rules import Hold

_KEY_PREFIX: Final = "whsec_"  # Other senders of signed webhooks issue their keys with this prefix.


def open_alerts(
    node: NodeParts,
    config: Callable[[], Config],
    functions: Sequence[AlertFunction] = (),
    get_sign_obstacle: Callable[[], Hold | None] = lambda: None,
    list_hook_problems: Callable[[], Mapping[str, str]] = dict,
) -> Alerts:
    """Build the alert service without starting it.

    The channels come from the current configuration and from `functions`. Other settings are read
    from `config` each time they are needed.
    """
    current = config()
    started_s = node.clock.monotonic_s()
    # The first evaluation is seconds away, so the start need not wait for the observer's imports.
    get_observer = cache(
        lambda: _build_observer(node, config, started_s, get_sign_obstacle, list_hook_problems)
    )
    channels = [open_channel(entry) for entry in current.alerts]
    channels += open_function_channels(functions, [channel.name for channel in channels])
    return Alerts(
        node.runtime,
        lambda failing: get_observer().gather_facts(failing),
        Acknowledgements(node.catalogue.backups, current.node.name),
        channels,
        node.data_dir.path / "alerts",
        node.clock,
        cluster=current.cluster.name,
        node=current.node.name,
        receipts=JoinReceipts(node.catalogue.backups),
    )


def _build_observer(
    node: NodeParts,
    config: Callable[[], Config],
    started_s: float,
    get_sign_obstacle: Callable[[], Hold | None],
    list_hook_problems: Callable[[], Mapping[str, str]],
) -> Observer:
    from ...alerts.agent_warnings import read_agent_warnings
    from ...alerts.capacity import CapacityReader
    from ...alerts.observer import Observer
    from ..auto_recovery.monitor import RecoveryMonitor

    data_dir = node.data_dir
    credentials = node.credentials
    clock = node.clock

    def get_created_ms() -> int | None:
        return None if data_dir.header is None else data_dir.header.created_ms

    def get_certificate_expiry_ms() -> Mapping[str, int]:
        if credentials is None:
            return {}
        return {path: int(end_s * 1000) for path, end_s in credentials.reported_expiries_s.items()}

    def get_uptime_s() -> float:
        return clock.monotonic_s() - started_s

    current = config()
    recovery = RecoveryMonitor(node.runtime, get_sign_obstacle, get_uptime_s)
    capacity = CapacityReader(
        node.runtime,
        node.catalogue.acl,
        lambda: node.catalogue.writer.state_limit_bytes,
        get_memory_limit,
    )
    return Observer(
        node=current.node.name,
        data_dir=data_dir.path,
        replicator=node.runtime,
        since_ms=get_created_ms,
        certificates=get_certificate_expiry_ms,
        plan=lambda: config().backup,
        records=node.catalogue.backups,
        uncopied_key=lambda: node.backup_health.uncopied_key,
        uptime_s=get_uptime_s,
        lag_s=node.backup_health.get_lag_s,
        repaired=node.backup_health.get_repaired_losses,
        scheduled=node.catalogue.tasks,
        job_statuses=node.catalogue.jobs._list_managed_statuses,
        count_refusals=node.catalogue.refusals.count_recent,
        key_problem=node.backup_health.find_key_problem,
        key_file_problem=node.key_files.find_problem,
        agent_warnings=lambda now_ms: read_agent_warnings(node.catalogue, now_ms),
        renewals=lambda: {} if credentials is None else credentials.renewals,
        tokens=capacity.list_expiring_tokens,
        token_time_ms=node.catalogue.acl._time_ms,
        usage=capacity.measure_usage,
        recovery=recovery.gather_facts if current.cluster.recover else lambda: None,
        hook_problems=list_hook_problems,
        is_from_arguments=current._is_from_arguments,
    )


def open_channel(entry: AlertChannel) -> NotificationChannel:
    """Build the notification channel for one entry of `alerts:`.

    The channel reads its files for each message. A new password therefore applies immediately, and
    a missing file causes a visible delivery failure instead of preventing the server from starting.
    """
    from ...alerts.channels import Apprise, Chat, Mail, Webhook  # Import only when needed.

    if entry.type == "smtp":
        server = entry.server or ""
        sender = entry.sender or ""
        path = entry.password_file
        password = str if path is None else lambda: _read_channel_secret(path, allow_any_text=True)
        return Mail(entry.name, server, sender, entry.to, entry.user, password)
    url = _make_secret_reader(entry.url, entry.url_file)
    if entry.type == "apprise":
        return Apprise(entry.name, url)
    if entry.type == "slack":
        return Chat(entry.name, url)
    key_file = entry.signing_key_file
    return Webhook(
        entry.name, url, key=None if key_file is None else lambda: _read_signing_key(key_file)
    )


def _make_secret_reader(value: Secret | None, path: Path | None) -> Callable[[], str]:
    if value is not None:
        return lambda: value.value
    return lambda: "" if path is None else _read_channel_secret(path)


def _read_channel_secret(path: Path, *, allow_any_text: bool = False) -> str:
    try:
        text = HiddenText(read_secret(path, allow_any_text=allow_any_text))
    except FileFault as error:
        raise ChannelError(error.message, hint=error.hint) from error
    if not text.isascii():
        raise ChannelError(f"{path} must contain one line of ASCII text")
    return text


def _read_signing_key(path: Path) -> bytes:
    try:
        return from_base64(_read_channel_secret(path).removeprefix(_KEY_PREFIX))
    except ValueError:
        hint = f"generate a key with: heroctl key generate {shell_quote(path)}"
        raise ChannelError(f"{path} is not base64", hint=hint) from None
