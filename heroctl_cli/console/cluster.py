"""The answers of the cluster for one page, and how old they are."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from heroctl_core.client.http_client import TRANSFER_TIMEOUT_S, Client, path_of, with_query
from heroctl_core.errors import CommandRejected, NotApplied


def _or_infinite(age_s: float | None) -> float:
    """Treat a node that has not been up to date since its start as infinitely far behind."""
    return math.inf if age_s is None else age_s


class Cluster:
    """Asks one node. Without a quorum it takes what that node has, as the command line does, and
    `age_s` says how old it may be. For one thread."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.status: Mapping[str, Any] = client.get("/v1/status").body
        has_quorum, age_s = self.status["has_quorum"], self.status["age_s"]
        self.age_s: float | None = None if has_quorum else _or_infinite(age_s)

    def get(
        self, path: str, query: Mapping[str, object] | None = None, *, of_node: bool = False
    ) -> Any:
        """The body of the answer to a read. `of_node`: what any node says by itself, so that the
        route knows no `consistency`."""
        if of_node:
            return self._client.get(path, query).body
        if self.age_s is None:
            try:
                return self._client.get(path, query).body
            except NotApplied:
                self.age_s = 0.0
        answer = self._client.get(path, {**(query or {}), "consistency": "stale"})
        self.age_s = max(self.age_s, answer.age_s or 0.0)
        return answer.body

    def allowed(
        self, path: str, query: Mapping[str, object] | None = None, *, of_node: bool = False
    ) -> Any:
        """The same, and None for who may not read it or asks a node of an older release."""
        try:
            return self.get(path, query, of_node=of_node)
        except CommandRejected as error:
            if error.reason not in ("denied", "not_found"):
                raise
            return None

    def sees_all(self, *parts: str) -> bool:
        """Return whether the user may see every row of a list: only then does the node count it."""
        return "total" in (self.allowed(path_of(*parts), {"limit": 1}) or {})

    def write(self, method: str, path: str, body: object, *, expect: int | None = None) -> Any:
        """The body of the answer to a write, which counts only at the revision `expect`."""
        return self._client.write(method, path, body, expect=expect).body

    def plan(self, backup: str) -> Any:
        """What a restore of that backup would do. The node fetches and reads all of it."""
        path = with_query(path_of("backup", "restore", backup), {"dry_run": True})
        return self._client.write("POST", path, {}, timeout_s=TRANSFER_TIMEOUT_S).body
