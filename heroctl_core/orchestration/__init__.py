"""Run jobs with `run_by: heroctl`: the scheduler, the agent and the ingress writer.

They use only the public API. The names below are public, and each is imported on first use.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from .agent.service import Agent
    from .enrollment import AGENT_PREFIX, enroll_machine
    from .ingress.formats import Listeners
    from .ingress.writer import IngressWriter
    from .inventory import Inventory, read_job_status
    from .report import MachineReport
    from .scheduler.service import Scheduler

_MODULE_BY_NAME: Final = {
    "AGENT_PREFIX": "enrollment",
    "Agent": "agent.service",
    "IngressWriter": "ingress.writer",
    "Inventory": "inventory",
    "Listeners": "ingress.formats",
    "MachineReport": "report",
    "Scheduler": "scheduler.service",
    "enroll_machine": "enrollment",
    "read_job_status": "inventory",
}
__all__ = [
    "AGENT_PREFIX",
    "Agent",
    "IngressWriter",
    "Inventory",
    "Listeners",
    "MachineReport",
    "Scheduler",
    "enroll_machine",
    "read_job_status",
]


if not TYPE_CHECKING:  # A type checker would otherwise accept any misspelled name.

    def __getattr__(name: str) -> object:
        """Import the public object called `name`."""
        if name not in _MODULE_BY_NAME:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f".{_MODULE_BY_NAME[name]}", __name__), name)
