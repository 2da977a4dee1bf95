"""The ingress writer, which keeps a reverse proxy's file in line with routes and reports."""

from __future__ import annotations

import json
import logging
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heroctl_core import Client, Damaged, HeroctlError, Invalid, NotApplied

from ..toolkit.files import wrap_os_errors, write_atomic
from ..toolkit.jobs import ALLOCATIONS_PREFIX, Allocation, parse_order
from .addresses import resolve_host
from .ingress_formats import FORMATS, Listeners, build_sites
from .ingress_table import History, RoutingTable, merge_machines, merge_placements, merge_routes

if TYPE_CHECKING:
    from heroctl_core import Controller

_RELOAD_TIMEOUT_S: Final = 30
_KEYS: Final = ("routes",)  # The file is always written whole.
_WATCHED: Final = ("ingress/", "nodes/", f"settings/{ALLOCATIONS_PREFIX}")

log = logging.getLogger("heroctl.ingress")


class IngressWriter:
    """A writer of the file `path` for `nginx` or `caddy`, which runs `reload` after each change.

    The routing table is kept in `path` + ".json", so that it outlives both this process and the
    cluster's state.
    """

    def __init__(
        self,
        client: Client,
        proxy: str,
        path: Path,
        listeners: Listeners,
        reload: Sequence[str] = (),
    ) -> None:
        self._client, self._render, self._listeners = client, FORMATS[proxy], listeners
        self._path, self._reload = path, reload
        self._table_path = path.with_name(f"{path.name}.json")
        self._table = _load_table(self._table_path)
        self._loaded_text: str | None = None
        self._warnings: set[str] = set()

    def start(self) -> Controller:
        """Call `update` in the background whenever a route, node or allocation changes."""
        return self._client.control(
            "ingress",
            lambda _key, _context: self.update(),
            keys=lambda: _KEYS,
            watch=dict.fromkeys(_WATCHED, lambda _: _KEYS),
        )

    def update(self) -> None:
        """Write the file and reload the proxy, unless it already has the current routes.

        Nothing changes while the cluster cannot be read. After a failed reload, the next call tries
        again.
        """
        table, warnings = self._read_table()
        if table != self._table:
            write_atomic(self._table_path, json.dumps(table.to_json()).encode())
            self._table = table
        sites, route_warnings = build_sites(table)
        previous_warnings, self._warnings = self._warnings, {*warnings, *route_warnings}
        for warning in sorted(self._warnings - previous_warnings):
            log.warning("%s", warning)
        text = self._render(sites, self._listeners)
        if text != self._loaded_text or not self._path.exists():
            self._loaded_text = None
            write_atomic(self._path, text.encode(), mode=0o644)
            if self._reload:
                _run_reload(self._reload)
            self._loaded_text = text
            log.info("wrote %s", self._path)

    def _read_table(self) -> tuple[RoutingTable, list[str]]:
        """Merge the cluster's rows into the table, and return it with warnings about it."""
        history = self._read_history()
        rows, nodes = self._client.ingress.list(), self._client.nodes.list()
        routes = merge_routes(self._table.routes, rows, history)
        orders = self._read_orders({route.job for route in routes.values()}, history)
        if self._read_history() != history:
            # The next update would take lost rows for deleted ones.
            raise NotApplied("the cluster was restored while its routes were being read")
        # nginx rejects the whole file if it cannot resolve one name, so it gets only IP addresses.
        addresses = {node.name: resolve_host(node.address) for node in nodes if node.status}
        warnings = [
            f"the address of node {name} is not an IP address or a known host name"
            for name, address in addresses.items()
            if address is None
        ] + [
            f"route {name} was lost in a restore and is still served; put it again"
            for name, route in routes.items()
            if route.seen_in != history
        ]
        machines = merge_machines(self._table.machines, nodes, addresses, history)
        placements = merge_placements(self._table.placements, orders, history)
        warnings += [
            f"job {job} gets no traffic: it is not placed, or the token may not read the setting "
            f"{ALLOCATIONS_PREFIX}{job}"
            for job, order in orders.items()
            if order is None and placements.get(job) == ()
        ]
        return RoutingTable(routes, machines, placements), warnings

    def _read_orders(self, jobs: Iterable[str], history: History) -> dict[str, Allocation | None]:
        """Return the allocation of each job, or None if it has none that agents act on."""
        orders: dict[str, Allocation | None] = dict.fromkeys(sorted(jobs))
        rows = self._client.settings.list(ALLOCATIONS_PREFIX)
        upgraded, restored = self._client.upgraded_revision(), history.restored_revision
        for row in rows:
            if (job := row.name.removeprefix(ALLOCATIONS_PREFIX)) in orders:
                with suppress(Invalid):  # The scheduler replaces a malformed allocation.
                    orders[job] = parse_order(
                        job,
                        row.value,
                        row.revision,
                        upgraded_revision=upgraded,
                        restored_revision=restored,
                    )
        return orders

    def _read_history(self) -> History:
        cluster_id = self._client.get("/v1/status").body["cluster_id"]
        return History(cluster_id, self._client.restored_revision())


def _load_table(path: Path) -> RoutingTable:
    with wrap_os_errors(path):
        if not path.exists():
            return RoutingTable()
        data = path.read_bytes()
    try:
        return RoutingTable.from_json(json.loads(data))
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise Damaged(
            f"{path} is not a saved routing table",
            hint="delete it to start again from the routes that the cluster has now",
        ) from error


def _run_reload(command: Sequence[str]) -> None:
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=_RELOAD_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise HeroctlError(f"cannot reload the proxy: {error}") from error
    if result.returncode:
        output = result.stdout.decode(errors="replace").strip()[-500:]
        raise HeroctlError(
            f"cannot reload the proxy: {command[0]} exited with code {result.returncode}: {output}"
        )
