"""The annotation for code that works with either an embedded node or a client."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing import TypeAlias

    from ..client.blocking.client import Client
    from .control_plane import ControlPlane

    Cluster: TypeAlias = ControlPlane | Client
else:

    class Cluster:
        """A type annotation that accepts either a ControlPlane or a Client.

        It offers the calls that both have: the resource services, `acl`, `extensions`,
        `transaction`, `submit`, `watch`, `lock`, `semaphore`, `elect`, `groups`, `task`, `control`,
        `snapshot`, `backups`, `members`, `audit`, `alerts`, `rotation`, `status`, `address` and
        `within`. A type checker rejects anything that only one of them has, such as the `actor`
        argument. `AsyncClient` has the same calls, except `control`.

        ```python
        from heroctl_core import Cluster


        def release(cp: Cluster) -> None:
            cp.jobs.put("web", {"image": "shop/web:2"}, expect=cp.jobs.get("web").revision)
        ```
        """
