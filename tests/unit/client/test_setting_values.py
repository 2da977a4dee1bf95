"""`get_value` on a node, both clients and their caches."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from heroctl_core import Actor, AsyncClient, Client, ControlPlane, Denied, HeroctlError, UsageError
from heroctl_core.state.commands import PutSetting

pytestmark = pytest.mark.process

VALUES = {"shop/flag": False, "shop/null": None, "shop/zero": 0, "shop/map": {"a": [1]}}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ControlPlane.open(data_dir=tmp_path_factory.mktemp("values")) as node:
        for name, value in VALUES.items():
            node.settings.put(name, value)
        undecodable = b"\xc1"
        node.submit(PutSetting("shop/bad", undecodable, None)._mark_checked(undecodable)).result()
        yield node


@pytest.fixture(params=["node", "client"])
def cp(node: ControlPlane, request: pytest.FixtureRequest) -> Iterator[ControlPlane | Client]:
    with Client(node.address) as client:
        yield node if request.param == "node" else client


def test_only_a_missing_setting_gives_the_default(cp: ControlPlane | Client) -> None:
    with cp.settings.follow("shop/") as cache:
        for source in (cp.settings, cp.within(60).settings, cache):
            assert {name: source.get_value(name, 5) for name in VALUES} == VALUES
            assert source.get_value("shop/absent", default=5) == 5
            with pytest.raises(HeroctlError, match="shop/bad: its value cannot be decoded"):
                source.get_value("shop/bad", 5)


def test_denial_is_raised(node: ControlPlane) -> None:
    with pytest.raises(Denied):
        node.settings.get_value("shop/flag", True, actor=Actor("guest", ()))


def test_cache_refuses_what_it_cannot_know(cp: ControlPlane | Client) -> None:
    with cp.settings.follow("shop/") as cache, pytest.raises(UsageError, match="prefix"):
        cache.get_value("flag", True)
    with cp.secrets.follow() as secrets, pytest.raises(UsageError, match="reads settings"):
        secrets.get_value("password", b"")


def test_async_client_returns_plain_values(node: ControlPlane) -> None:
    async def main() -> None:
        async with AsyncClient(node.address) as cp, await cp.settings.follow() as cache:
            assert await cp.settings.get_value("shop/flag", True, consistency="stale") is False
            assert await cp.within(60).settings.get_value("absent", 5) == 5
            assert cache.get_value("shop/flag", True) is False

    asyncio.run(main())
