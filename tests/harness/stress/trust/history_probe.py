"""Ask each node for the changes after a cursor, without using the client that is being tested."""

from __future__ import annotations

import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from itertools import islice
from typing import Final
from urllib.parse import urlencode

from ..faulty_cluster import FaultyCluster
from .feed import WATCH_PREFIX

_TIMEOUT_S: Final = 1.0
_LINES: Final = 8  # A bookmark and the first change.


def list_history_holders(cluster: FaultyCluster, cursor: str) -> tuple[str, ...]:
    """Return the nodes that send a change of the feed after `cursor`, over the clients' links."""
    return tuple(name for name in cluster.nodes if _sends_change(cluster, name, cursor))


def _sends_change(cluster: FaultyCluster, name: str, cursor: str) -> bool:
    context = ssl.create_default_context(cafile=cluster.ca_file)
    address = cluster.api_network.addresses[name]
    query = urlencode({"prefix": WATCH_PREFIX, "since": cursor})
    headers = {"Authorization": f"Bearer {cluster.token_file.read_text().strip()}"}
    try:
        with closing(HTTPSConnection(address, timeout=_TIMEOUT_S, context=context)) as connection:
            connection.request("GET", f"/v1/watch?{query}", headers=headers)
            with connection.getresponse() as response:
                is_open = response.status == HTTPStatus.OK
                return is_open and b"event: put\n" in islice(response, _LINES)
    except (OSError, HTTPException):
        return False
