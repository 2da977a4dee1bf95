"""A node that serves its API on both the Unix socket and the network."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Api, Config, Node, Raft
from heroctl_core.errors import Busy
from heroctl_core.server.http.api_server import ApiServer


def build_config(directory: Path) -> tuple[Config, tuple[str, int]]:
    """Return a node's configuration and its API address."""
    api_port, raft_port = find_free_ports(2)
    config = Config(
        node=Node(name="a", data_dir=directory / "data"),
        raft=Raft(listen=f"127.0.0.1:{raft_port}"),
        api=Api(listen=f"127.0.0.1:{api_port}", socket=directory / "api.sock"),
    )
    return config, ("127.0.0.1", api_port)


def test_api_address_accepts_connections_once_the_socket_responds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config, address = build_config(tmp_path)
    start = ApiServer.start
    accepted = []

    def start_and_connect(server: ApiServer) -> None:
        start(server)
        with Client(f"unix:{config.socket_path()}") as client, socket.socket() as connection:
            client.get("/v1/status")
            accepted.append(connection.connect_ex(address) == 0)

    monkeypatch.setattr(ApiServer, "start", start_and_connect)
    ControlPlane.open(config, socket=True, bootstrap=True).close()
    assert accepted == [True, True]


def test_busy_api_address_leaves_no_socket(tmp_path: Path) -> None:
    config, address = build_config(tmp_path)
    with socket.create_server(address), pytest.raises(Busy):
        ControlPlane.open(config, socket=True, bootstrap=True)
    assert not config.socket_path().exists()
    ControlPlane.open(config, socket=True).close()


def test_serve_can_be_repeated_after_a_busy_address(tmp_path: Path) -> None:
    config, address = build_config(tmp_path)
    with ControlPlane.open(replace(config, api=Api()), bootstrap=True) as node:
        node.config = config  # Keep the test off the default port.
        with socket.create_server(address), pytest.raises(Busy):
            node.serve()
        node.serve()
        with socket.socket() as connection:
            assert connection.connect_ex(address) == 0
