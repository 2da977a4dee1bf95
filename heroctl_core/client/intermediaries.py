"""Recognize responses that come from a proxy or another web server instead of a node. Pure.

After a proxy's 429, a client waits for Retry-After. A 413 is `too_large`. After another 4xx,
nothing was written, so it tries the other addresses. A 5xx, a redirect or a page with 2xx counts as
a lost response, and the request is repeated only where that is safe.
"""

from __future__ import annotations

import re
from typing import Final

from .request_rules import PATHS_WITHOUT_NODE_KEYS
from .response_parser import ResponseHead

_NODE_HEADER: Final = "x-heroctl-revision"
# Keys of write results, pages and resources. They identify a node behind a gateway that drops the
# response headers that it does not know.
NODE_KEYS: Final = frozenset({"revision", "items", "meta"})
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]{1,30}/[\w.+-]{1,60}", re.ASCII)
_SECONDS: Final = re.compile(r"[0-9]{1,9}")


def is_from_node(head: ResponseHead, document: object, target: str) -> bool:
    """Return whether a successful response to a request for `target` was produced by a node."""
    if _NODE_HEADER in head.headers:
        return True
    if not isinstance(document, dict):
        return target.startswith("/metrics") and parse_media_type(head) in ("text/plain", "")
    return f"{target}?".startswith(PATHS_WITHOUT_NODE_KEYS) or not NODE_KEYS.isdisjoint(document)


def parse_media_type(head: ResponseHead) -> str:
    """Return the content type without parameters, or "" if it is missing or malformed."""
    match = _MEDIA_TYPE.match(head.headers.get("content-type", ""))
    return match[0].lower() if match else ""


def describe_response(head: ResponseHead) -> str:
    """Return the status and content type, but no text that the other server chose freely."""
    from http import HTTPStatus  # Importing it takes longer than the rest of the client.

    phrases = {status.value: status.phrase for status in HTTPStatus}
    status = f"{head.status} {phrases.get(head.status, '')}".rstrip()
    return f"{status} ({kind})" if (kind := parse_media_type(head)) else status


def parse_retry_after(head: ResponseHead) -> int:
    """Return the seconds that Retry-After asks for, or 0 if it is missing or malformed.

    A date is compared with the response's own Date header, so the local clock does not matter.
    """
    value = head.headers.get("retry-after", "").strip()
    if not value or _SECONDS.fullmatch(value):
        return int(value or 0)
    from email.utils import parsedate_to_datetime  # Slow to import, and rarely needed.

    try:
        delay = parsedate_to_datetime(value) - parsedate_to_datetime(head.headers.get("date", ""))
    except (ValueError, TypeError, OverflowError):
        return 0
    return max(0, int(delay.total_seconds()))
