"""Tests for ordering and partitions in the simulated network."""

from __future__ import annotations

import random

from tests.harness.simulation.network import RELIABLE, Network


def arriving(network: Network, until_s: float) -> list[object]:
    """Return what arrives up to `until_s`, in order."""
    return [arrival.frame[0] for arrival in network.pop_arrivals(until_s)]


def make_reliable_network() -> Network:
    return Network(random.Random(1), conditions=RELIABLE)


def test_frames_of_one_connection_keep_their_order() -> None:
    network = make_reliable_network()
    for number in range(100):
        network.send("a", "b", 1, [number], number / 1000)
    assert arriving(network, 1.0) == list(range(100))


def test_stalled_connection_delivers_late_and_in_order() -> None:
    network = make_reliable_network()
    network.stall("a", "b", 5.0)
    network.send("a", "b", 1, ["old"], 0.0)
    network.send("a", "b", 1, ["older"], 0.0)
    network.reconnect("a", "b")
    network.send("a", "b", 1, ["new"], 1.0)
    assert arriving(network, 4.9) == ["new"]
    assert arriving(network, 5.1) == ["old", "older"]


def test_cut_is_one_way_and_may_go_unnoticed() -> None:
    network = make_reliable_network()
    network.send("a", "b", 1, ["lost"], 0.0)
    network.cut_off([("a", "b")], noticed=False)
    network.send("a", "b", 1, ["lost"], 0.0)
    network.send("b", "a", 1, ["kept"], 0.0)
    assert arriving(network, 1.0) == ["kept"]
    assert network.seems_open("a", "b")
    network.unnoticed.clear()
    assert not network.seems_open("a", "b") and network.seems_open("b", "a")
    network.heal()
    assert network.seems_open("a", "b")
