"""Access to the cluster's API for one page, with tracking of how stale the data is."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import cached_property
from typing import Any

from heroctl_core import Client, build_path
from heroctl_core.errors import CommandRejected, NotApplied
from heroctl_core.limits import TRANSFER_TIMEOUT_S


def _treat_unknown_age_as_infinite(age_s: float | None) -> float:
    """Treat a node that has not been up to date since its start as infinitely far behind."""
    return math.inf if age_s is None else age_s


class ClusterApi:
    """Sends the requests for one page to a node. It is not thread-safe.

    Without a quorum it falls back to the node's local state, as the CLI does, and `age_s` reports
    how old that state may be.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.notice = ""  # A limitation of the node that the page must mention.
        self.status: Mapping[str, Any] = client.get("/v1/status").body
        has_quorum, age_s = self.status["has_quorum"], self.status["age_s"]
        self.age_s: float | None = None if has_quorum else _treat_unknown_age_as_infinite(age_s)

    def get(
        self, path: str, query: Mapping[str, object] | None = None, *, node_local: bool = False
    ) -> Any:
        """Send a GET request and return the response body.

        Set `node_local` for routes that every node answers by itself, which have no `consistency`
        parameter.
        """
        if node_local:
            return self.client.get(path, query).body
        if self.age_s is None:
            try:
                return self.client.get(path, query).body
            except NotApplied:
                self.age_s = 0.0
        response = self.client.get(path, {**(query or {}), "consistency": "stale"})
        self.age_s = max(self.age_s, response.age_s or 0.0)
        return response.body

    def get_if_permitted(
        self, path: str, query: Mapping[str, object] | None = None, *, node_local: bool = False
    ) -> Any:
        """Return the body of a GET response, or None if access is denied or nothing is found.

        A node of an older release may not have the route.
        """
        try:
            return self.get(path, query, node_local=node_local)
        except CommandRejected as error:
            if error.reason not in ("denied", "not_found"):
                raise
            return None

    def can_see_all_rows(self, *parts: str) -> bool:
        """Return whether the user may see every item of the collection at API path `parts`.

        The node includes a total in its response only for such a user.
        """
        return "total" in (self.get_if_permitted(build_path(*parts), {"limit": 1}) or {})

    @cached_property
    def restored_revision(self) -> int:
        """The revision of the latest restore. It is 0 without a quorum and on older nodes."""
        if self.age_s is not None:
            return 0
        revisions = self.get_if_permitted(build_path("revisions"), node_local=True)
        return int(revisions["restored"]) if revisions else 0

    def preview_restore(self, backup: str) -> Any:
        """Return the dry-run result of restoring `backup`. The node reads the whole archive."""
        path, query = build_path("backup", "restore", backup), {"dry_run": True}
        return (
            self.client.within(TRANSFER_TIMEOUT_S).request("POST", path, query=query, body={}).body
        )
