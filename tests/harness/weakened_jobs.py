"""The rules that keep jobs serving, each with a way to remove it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final
from unittest.mock import patch

from heroctl_core.orchestration import agent_loops, precautions
from heroctl_core.orchestration.agent_loops import AgentLoops
from heroctl_core.orchestration.ingress_loader import RouteLoader
from heroctl_core.orchestration.proxies import JobProxies
from heroctl_core.orchestration.reconciler import JobReconciler
from heroctl_core.orchestration.session import Session

from .simulated_job_store import StoreClient


def _load_all_or_nothing(
    loader: RouteLoader, routes: Any, names: set[str], pools: Any, _: float
) -> None:
    loader._load(routes, names, pools)


JOBS_WITHOUT: Final[dict[str, tuple[object, str, Callable[..., object]]]] = {
    "job-holds": (precautions, "add_holds", lambda allocation, _: allocation),
    "job-release": (JobProxies, "is_withdrawn", lambda *_: True),
    "job-confirmation": (JobProxies, "find_problem", lambda *_: None),
    "job-shortage": (precautions, "find_shortage", lambda *_: None),
    "job-trial": (precautions, "select_proven_version", lambda target, _: target),
    "job-route-isolation": (RouteLoader, "_load_routes", _load_all_or_nothing),
    "job-session": (agent_loops, "Session", lambda _, now_s: Session("copied", now_s)),
    "job-resume": (AgentLoops, "_may_resume", lambda *_: True),
    "job-restore": (StoreClient, "restored_revision", lambda _: 0),
    "job-proxy-watch": (JobReconciler, "_map_proxy_change", lambda *_: []),
}


def remove_job_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    return nullcontext() if name is None else patch.object(*JOBS_WITHOUT[name])
