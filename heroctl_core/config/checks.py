"""Checks of single configuration values. Each returns the value or raises ValueError.

Libraries are imported on first use, because building a `Config` in code runs none of these checks.
"""

from __future__ import annotations

from ..base.addresses import check_loopback, is_host, parse_api_url, split_address


def check_address(text: str) -> str:
    split_address(text)
    return text


def check_host(text: str) -> str:
    if not is_host(text):
        raise ValueError(f"{text!r} is neither a host name nor an IP address")
    return text


def check_api_address(text: str) -> str:
    """Validate an API address as clients do, but reject Unix sockets, which carry no token."""
    url = parse_api_url(text)
    try:
        if not text.startswith("https://"):
            check_loopback(url.address)
    except ValueError as error:
        raise ValueError(f"{error}, or https://{url.authority}{url.base_path}") from error
    return text


def validate_cron_expression(line: str) -> str:
    """Return the five-field form of a cron expression or of a nickname such as `@daily`."""
    from ..base.schedule import CRON_NICKNAMES, find_cron_error

    if line in CRON_NICKNAMES:
        return CRON_NICKNAMES[line]
    if line.startswith("@"):
        raise ValueError(f"{line!r} is not one of {', '.join(CRON_NICKNAMES)}")
    if problem := find_cron_error(line):
        raise ValueError(f"{line!r} {problem}")
    return line


def check_time_zone(name: str) -> str:
    from ..base.schedule import find_timezone_error

    if problem := find_timezone_error(name):
        raise ValueError(f"{name!r} {problem}")
    return name


def normalize_recipient(text: str) -> str:
    """Return the canonical form of a recipient's public key."""
    from ..crypto.recipients import Recipient

    return str(Recipient.parse(text))
