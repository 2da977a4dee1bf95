"""The functions and options that a scheduled task accepts."""

import subprocess
from concurrent.futures import Executor
from datetime import timedelta, tzinfo
from pathlib import Path

from heroctl_core import ActiveRun, AsyncActiveRun, AsyncClient, Client, ControlPlane


def plain(run: ActiveRun) -> int:
    return run.attempt


async def coroutine() -> None: ...


def ignore_results(client: Client, pool: Executor) -> None:
    client.task("a", "@daily")(lambda: subprocess.run(["true"]))
    client.task("a", "@daily")(lambda: pool.submit(print))
    client.task("a", "@daily")(lambda: Path("a").rename("b"))
    client.task("a", "@daily")(lambda: timedelta(1))
    client.task("a", "@daily")(lambda: Path("a").open())  # noqa: SIM115


def declare(node: ControlPlane, client: Client, aio: AsyncClient) -> None:
    node.task("a", every=timedelta(seconds=30), retries=3)(plain)
    client.task("a", "@daily", on_lost="again")(lambda: client.settings.put("a", 1))
    aio.task("a", "@daily", on_lost="again")(coroutine)
    node.task("a", "@daily", on_lost="agian")  # type: ignore[arg-type]
    aio.task("a", "@daily", on_lost="agian")  # type: ignore[arg-type]
    aio.task("a", "@daily", retrys=3)  # type: ignore[call-arg]
    node.task("a", "@daily")(coroutine)  # type: ignore[type-var]
    client.task("a", "@daily")(coroutine)  # type: ignore[type-var]
    aio.task("a", "@daily")(plain)  # type: ignore[type-var]


def pass_durations(cp: ControlPlane | Client | AsyncClient, zone: tzinfo, span: timedelta) -> None:
    cp.task("a", every=21600, late_s=300.0, zone=zone)
    cp.task("a", every=span, late_s=span, backoff_s=span, max_s=span, grace_s=span)


def declare_coroutines(aio: AsyncClient) -> None:
    async def general(run: ActiveRun) -> None: ...
    async def waiting(run: AsyncActiveRun) -> None:
        await run.lock.lost.wait()

    aio.task("a", "@daily")(general)
    aio.task("a", "@daily")(waiting)
