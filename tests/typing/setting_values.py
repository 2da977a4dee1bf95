"""`get_value` keeps the type of its default, and is only for settings."""

from typing import Any, assert_type

from heroctl_core import AsyncClient, Cluster, Job, LocalCopy, Setting


async def read(cp: Cluster, aio: AsyncClient, cache: LocalCopy[Setting], default: int) -> None:
    assert_type(cp.settings.get_value("a", default, consistency="stale"), Any | int)
    assert_type(await aio.settings.get_value("a", None), Any | None)
    assert_type(cache.get_value("a", default), Any | int)


def read_other_kind(jobs: LocalCopy[Job]) -> None:
    jobs.get_value("a", 1)  # type: ignore[misc]
