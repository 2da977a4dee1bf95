"""What to do: the alerts of a bad day, and the steps of the first one. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from heroctl_core.backup.names import parse_name
from heroctl_core.base.clock import rfc3339

from . import facts
from .formatting import inside, moment, since
from .health_summary import Status, alerts_of, in_words, voters
from .page import Tone

Answer = Mapping[str, Any]
_TIME: Final = re.compile(r"\b[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}Z")
_BACKUP: Final = re.compile(r"\bheroctl-[\w.-]+\.tar\.gz")
_NAMED: Final = re.compile(r"[\w@.-]+: ")  # as in near: access denied


@dataclass(frozen=True, slots=True)
class Alert:
    """What is wrong, why, what to type, and who is on it. `name` and `subject` say which it is."""

    tone: Tone
    title: str
    text: str
    commands: tuple[str, ...]
    name: str
    subject: str
    began: str = ""
    on_it: str = ""


@dataclass(frozen=True, slots=True)
class Step:
    """One thing that a new cluster needs. `blocks` are texts of several lines for server.yaml."""

    title: str
    text: str
    blocks: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()
    is_done: bool = False


def alerts(status: Status, now_ms: int) -> tuple[Alert, ...]:
    """Those that hold, what is critical first."""
    found = [*alerts_of(status, "critical"), *alerts_of(status, "warning")]
    return tuple(_alert(each, now_ms) for each in found)


def _alert(alert: Answer, now_ms: int) -> Alert:
    seen, began, subject = alert.get("acknowledged"), alert.get("since"), alert["subject"]
    cause = alert.get("cause", "").removeprefix(f"{subject}: ")
    parts = (cause, alert.get("advice", alert["action"]))
    return Alert(
        "bad" if alert["severity"] == "critical" else "warn",
        _sentence(alert.get("what", alert["text"]), now_ms, subject).removesuffix("."),
        " ".join(_sentence(part, now_ms) for part in parts if part),
        tuple(alert.get("commands", ())),
        alert["name"],
        subject,
        f"Since {since(began, now_ms)}." if began else "",
        f"{seen['by']} is on it since {since(seen['at'], now_ms)}" if seen else "",
    )


def _sentence(text: str, now_ms: int, name: str = "") -> str:
    """With times as one reads them and backups by their time, a full stop, and a capital letter
    unless it begins with a name."""
    told = _BACKUP.sub(lambda found: f"the backup of {_time_in(found[0])}", text)
    told = _TIME.sub(lambda found: inside(moment(found[0], now_ms)), told).removesuffix(".")
    is_name = (name and told.startswith(name)) or _NAMED.match(told)
    return f"{told if is_name else told[:1].upper() + told[1:]}."


def _time_in(name: str) -> str:
    says = parse_name(name)
    return name if says is None else rfc3339(says.created_ms)


_PLACES: Final = """\
backup:
  enabled: true
  schedule: "0 3 * * *"
  storage:
    - name: near
      type: s3
      region: REGION
      bucket: NAME
    - name: far
      type: s3
      provider: b2
      region: REGION
      bucket: NAME
      offsite: true"""
_CHANNEL: Final = """\
alerts:
  - name: chat
    type: slack
    url_file: /etc/heroctl/chat.url"""
_RELOAD: Final = "systemctl reload heroctl-server"


def steps(status: Status, backups: Answer) -> tuple[Step, ...]:
    """What every new cluster needs, done or not."""
    copied = [key["by"] or "somebody" for key in backups.get("keys", ()) if key["copied_at"]]
    places = backups.get("destinations", {})
    goes = backups["next_run"] is not None and any(each["offsite"] for each in places.values())
    channels = status.get("alert_channels", ())
    has_unit = status.get("has_unit", True)  # a node of 0.4.0 does not say
    reload_it = "reload it" if has_unit else "restart the node"
    return (
        _nodes(status),
        Step("A copy of the backup key is elsewhere", f"{copied[0]} showed it.", is_done=True)
        if copied
        else Step(
            "Keep a copy of the backup key elsewhere",
            "Backups cannot be restored without the key, and no copy of it has been confirmed. "
            "Keep a copy outside the cluster, then confirm it:",
            commands=("heroctl key confirm copy.key",),
        ),
        Step("Backups have a place to go", f"They go to {' and '.join(places)}.", is_done=True)
        if goes
        else Step(
            "Say where backups go",
            "Add these keys to backup: in server.yaml on every node, then "
            f"{reload_it}. One place must be offsite.",
            (_PLACES,),
            (_RELOAD,) if has_unit else (),
        ),
        Step("An alert channel is configured", f"{', '.join(channels)}.", is_done=True)
        if channels
        else Step(
            "Say who hears when something fails",
            f"A chat, a mail address or a pager. Add it to server.yaml, {reload_it}, then try it:",
            (_CHANNEL,),
            ("heroctl alert test",),
        ),
        Step(
            "Prove that a backup comes back",
            "This makes one, restores it on a node made for it, and measures the time.",
            commands=("heroctl backup run && heroctl backup test --run",),
        ),
    )


def left(all_of: Sequence[Step]) -> str:
    """How many steps are to do; nothing without any."""
    if not (count := sum(not step.is_done for step in all_of)):
        return ""
    return f"{in_words(count)} step{' is' if count == 1 else 's are'} left."


def _nodes(status: Status) -> Step:
    names = [member["name"] for member in voters(status)]
    if len(names) < 3:
        told = "With three, one may fail, and writes go on. On each new machine:"
        return Step("Three nodes", told, commands=("heroctl cluster join HOST:PORT",))
    told = f"{', '.join(names[:-1])} and {names[-1]} are members. {facts.nodes(status).note}"
    return Step(f"{in_words(len(names))} nodes", told, is_done=True)
