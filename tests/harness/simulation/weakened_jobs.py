"""The rules that keep jobs serving, each with a way to remove it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
from unittest.mock import patch

from heroctl_core.orchestration.agent import loops
from heroctl_core.orchestration.agent.loops import AgentLoops
from heroctl_core.orchestration.agent.replica import Replica
from heroctl_core.orchestration.agent.session import Session
from heroctl_core.orchestration.ingress.loader import RouteLoader
from heroctl_core.orchestration.scheduler import plan, precautions
from heroctl_core.orchestration.scheduler.decisions import JobPlanner
from heroctl_core.orchestration.scheduler.plan import Observation, _replace_next
from heroctl_core.orchestration.scheduler.precautions import find_shortage
from heroctl_core.orchestration.scheduler.proxies import JobProxies
from heroctl_core.orchestration.scheduler.reconciler import JobReconciler

from .job_store import StoreClient


def _load_all_or_nothing(
    loader: RouteLoader, routes: Any, names: set[str], pools: Any, _: float
) -> None:
    loader._load(routes, names, pools)


def _demand_a_full_fleet(
    revision: int, target: Any, wanted: list[str], unsuitable: Any, seen: Observation
) -> str | None:
    is_change = seen.allocation is not None and seen.allocation.target != target.digest
    if is_change and sum(map(seen.is_available, seen.machines)) < target.spec.replicas:
        return "it needs more machines"
    return find_shortage(revision, target, wanted, unsuitable, seen)


def _await_every_proxy(assignments: Any, wanted: list[str], goal: str, seen: Observation) -> None:
    if not any(map(seen.proxies.list_behind, filter(seen.is_available, wanted))):
        _replace_next(assignments, wanted, goal, seen)


JOBS_WITHOUT: Final[dict[str, tuple[object, str, Callable[..., object]]]] = {
    "job-holds": (precautions, "add_holds", lambda allocation, _: allocation),
    "job-release": (JobProxies, "is_withdrawn", lambda *_: True),
    "job-confirmation": (JobProxies, "find_problem", lambda *_: None),
    "job-shortage": (precautions, "find_shortage", lambda *_: None),
    "job-trial": (precautions, "select_proven_version", lambda target, _: target),
    "job-route-isolation": (RouteLoader, "_load_routes", _load_all_or_nothing),
    "job-session": (loops, "Session", lambda _, now_s: Session("copied", now_s)),
    "job-resume": (AgentLoops, "_may_resume", lambda *_: True),
    "job-restore": (StoreClient, "restored_revision", lambda _: 0),
    "job-proxy-watch": (JobReconciler, "_map_proxy_change", lambda *_: []),
    # Each of these brings back a rule of release 0.7.0.
    "job-last-resort": (Replica, "_select_lapsed", lambda *_: set()),
    "job-survivors": (precautions, "find_shortage", _demand_a_full_fleet),
    "job-unready": (plan, "_replace_next", _await_every_proxy),
    "job-stall": (JobPlanner, "_detect_stall", lambda _, step, __: step),
}


@contextmanager
def remove_job_rule(name: str | None) -> Iterator[None]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    with ExitStack() as stack:
        if name is not None:
            stack.enter_context(patch.object(*JOBS_WITHOUT[name]))
        if name == "job-proxy-watch":  # The timers of a waiting job would stand in for the watch.
            stack.enter_context(patch.object(*JOBS_WITHOUT["job-stall"]))
        yield
