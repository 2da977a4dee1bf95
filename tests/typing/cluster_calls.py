"""A function that takes a Cluster can use it as the manual does."""

import asyncio
from concurrent.futures import Future
from types import MappingProxyType
from typing import Literal, assert_type

import heroctl_core
from heroctl_core import (
    Change,
    Client,
    Cluster,
    ControlPlane,
    ExtensionTable,
    Job,
    Jobs,
    Outcome,
    Snapshot,
    Snapshots,
    Written,
    connect,
)


def react(change: Change, table: ExtensionTable) -> Written:
    assert_type(change.action, Literal["put", "delete"])
    return table.call(change.value.row)


def put(jobs: Jobs) -> Written:
    return jobs.put("web", MappingProxyType({"replicas": 3}))


def save(snapshots: Snapshots) -> Snapshot:
    return snapshots.save("now.tar.gz")


def release(cp: Cluster) -> int:
    with cp.lock("release") as lock, cp.jobs.follow() as jobs, cp.watch("jobs/") as watch:
        part = cp.jobs.put_command("web", {}, expect=cp.jobs.get("web").revision)
        written = cp.transaction([part, cp.secrets.expectation("db", 3)], under=lock)
        jobs.wait(revision=written.revision)
        assert_type([change.name for change in watch], list[str])
    assert_type(cp.snapshot.save("now.tar.gz"), Snapshot)
    assert_type(cp.snapshot.restore("now.tar.gz", confirm_cluster="shop").finished, bool)
    assert_type(cp.jobs.page(before="web")[0].name + cp.members.list()[0].name, str)
    assert_type(cp.backups.runs()[0].name + cp.audit.list()[0].actor, str)
    assert_type([cp.alerts.list()[0].text, *cp.status().warnings], list[str])
    cp.extensions["flags"].call(b"on", request_id=bytes(16))
    return written.revision if cp.status().has_quorum else jobs["web"].revision


def read(cp: Cluster) -> None:
    assert_type(cp.jobs.get("web"), Job)
    assert_type(cp.jobs.get("web", default=None), Job | None)


def anywhere(node: ControlPlane, client: Client) -> int:
    return release(node) + release(client) + release(connect(data_dir="state"))


def pipeline(cp: Cluster) -> None:
    assert_type(cp.submit(cp.settings.put_command("a", 1)), Future[Outcome])
    commands = [cp.jobs.put_command("web", {}), cp.secrets.delete_command("db")]
    assert_type([cp.submit(c, request_id=bytes(16)).result() for c in commands], list[Outcome])
    cp.submit("a")  # type: ignore[arg-type]
    cp.submit(cp.settings.expectation("a", 1), requestid="")  # type: ignore[call-arg, arg-type]


async def pipeline_in_asyncio(cp: Cluster) -> Outcome:
    return await asyncio.wrap_future(cp.submit(cp.jobs.delete_command("web")))


def pass_callbacks(cp: Cluster) -> None:
    cp.settings.follow("a", on_change=lambda name, row: print(name.upper(), row and row.revision))
    cp.elect("a", lambda lock: lock.lost.wait())
    cp.control("a", lambda key, context: None, keys=lambda: ["a"], watch={"": lambda c: [c.name]})
    cp.task("a", "@daily")(lambda: None)
    cp.settings.follow(onchange=print)  # type: ignore[call-arg]
    cp.control("a", lambda key, context: None, keys=list, wach={})  # type: ignore[call-arg]
    print(heroctl_core.Clustr)  # type: ignore[attr-defined]
