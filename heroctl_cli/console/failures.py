"""The pages that explain why a request or an action failed."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Final

from heroctl_core.base.recorded_phrases import describe_as_refused_write, strip_stale_read_hint
from heroctl_core.errors import Denied, HeroctlError, NotFound, OutcomeUnknown, Unreachable

from .page import ConsolePage

# The message of any other error is its heading.
_HEADINGS: Final[dict[type[HeroctlError], str]] = {
    Denied: "Permission denied",
    NotFound: "Not found",
    OutcomeUnknown: "The result is unknown",
    Unreachable: "No response from the cluster",
}
_UNKNOWN_OUTCOME_HINT: Final = "The action may have been applied. Check before you try again."
_FIRST_LETTER: Final = re.compile(r"^[a-z](?=[a-z]* )")  # A name, as in "near: full", stays.


@dataclass(frozen=True, slots=True)
class MessagePage:
    """The model of a page that shows a short message and a suggested next step."""

    text: str
    hint: str = ""


def describe_reason(error: HeroctlError) -> str:
    """Return the message of an error, without the detail that an action reads before it writes."""
    return describe_as_refused_write(error.message)


def build_error_page(error: HeroctlError) -> ConsolePage:
    """Return the page for a request to the cluster that failed, with the reason as its heading."""
    reason = describe_reason(error)
    hint = strip_stale_read_hint(error.hint or "")
    if isinstance(error, OutcomeUnknown):
        hint = _UNKNOWN_OUTCOME_HINT
    heading = _HEADINGS.get(type(error))
    message = MessagePage(reason if heading else "", _capitalize(hint))
    return ConsolePage(heading or _capitalize(reason), "message.html", message, error.http_status)


def build_failed_action_page(error: HeroctlError) -> ConsolePage:
    """Return the page for an action that failed. It stays until the user leaves it."""
    return replace(build_error_page(error), is_live=False)


def _capitalize(text: str) -> str:
    return _FIRST_LETTER.sub(lambda letter: letter[0].upper(), text)
