"""Describe the size of the state and the memory that it needs, from a node's status."""

from __future__ import annotations

from typing import TYPE_CHECKING

from heroctl_core.base.formatting import format_size

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import StatusJson


def describe_state_size(status: StatusJson) -> str:
    """Return the state's size and its limit, such as "40.0 MB of at most 2.1 GB"."""
    size_bytes = status["state_bytes"]
    limit_bytes = status["state_limit_bytes"]
    if size_bytes is None or limit_bytes is None:
        return "unknown"
    return f"{format_size(size_bytes)} of at most {format_size(limit_bytes)}"


def describe_needed_memory(status: StatusJson) -> str:
    """Return the memory that each node needs, and what the reporting node has."""
    needed_bytes = status["memory_needed_bytes"]
    memory_bytes = status["memory_limit_bytes"]
    if needed_bytes is None:
        return "unknown"
    if memory_bytes is None:
        return f"{format_size(needed_bytes)} (the limit of {status['node']} is unknown)"
    return f"{format_size(needed_bytes)} ({status['node']} has {format_size(memory_bytes)})"
