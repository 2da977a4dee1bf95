"""Validation of ingress routes, and uniqueness of their host and path."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.state.command_kinds import Command, to_operation
from heroctl_core.state.commands import DeleteIngress, PutIngress, PutJob, Transaction
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

NOW_MS = 1_700_000_000_000
SPEC = {"host": "shop.example.org", "path": "/", "job": "web", "port": 8080, "tls": True}


class Routes:
    """A state machine that contains the job `web`."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self._sent = 0
        self.send(PutJob("web", b"\x80", {}))

    def send(self, command: Command) -> Outcome:
        self._sent += 1
        envelope = Envelope(self._sent.to_bytes(16), NOW_MS, "operator", "test", command)
        return self.machine.apply(encode(envelope), Stamp(self._sent, NOW_MS))

    def send_old(self, name: str, **change: Any) -> Outcome:
        """Apply a put as the previous release wrote it to its log."""
        self._sent += 1
        body = [name, {**SPEC, **change}, None]
        parts = [9, 1, self._sent.to_bytes(16), NOW_MS, "operator", "test", body]
        return self.machine.apply(pack(parts), Stamp(self._sent, NOW_MS))

    def put(self, name: str, **change: Any) -> Outcome:
        return self.send(PutIngress(name, {**SPEC, **change}))

    def refused(self, name: str, **change: Any) -> tuple[str, str]:
        outcome = self.put(name, **change)
        assert isinstance(outcome, Rejected)
        return outcome.reason, outcome.message


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"host": ""}, "host must be text"),
        ({"host": "a b"}, "host 'a b' is not a host name"),
        ({"host": "a..b"}, "host 'a..b' is not a host name"),
        ({"host": "a-.example"}, "host 'a-.example' is not a host name"),
        ({"host": "a." + "b" * 64}, "is not a host name"),
        ({"host": "a.*.example"}, "is not a host name"),
        (
            {"host": "B\u00fcro.example"},
            "is not a host name; allowed: example.org, *.example.org, * (",
        ),
        ({"host": "example.org:80"}, "is not a host name"),
        ({"host": "Example.org"}, "host 'Example.org' must be written 'example.org'"),
        ({"path": "x"}, 'must begin with "/"'),
        ({"path": "/a b"}, "path '/a b' has ' ' in it, which must be percent-encoded as %XX"),
        ({"path": "/a?b=1"}, "path '/a?b=1' has '?' in it"),
        ({"path": "/a%2"}, "path '/a%2' has '%' in it"),
        ({"path": "/a/%2e./b"}, 'has the segment ".."'),
        ({"path": "/a/"}, "path '/a/' must be written '/a'"),
        ({"path": "//a/./b"}, "must be written '/a/b'"),
        ({"path": "/%41%c3%bc"}, "must be written '/A%C3%BC'"),
        ({"job": 3}, "job name 3 must be text, not int"),
        ({"port": 0}, "port is 0, allowed: 1 to 65535"),
        ({"port": 65536}, "port is 65536, allowed: 1 to 65535"),
        ({"port": True}, "port is True, allowed: 1 to 65535"),
        ({"tls": 1}, "tls must be true or false"),
        ({"color": "red"}, "must have the fields host, job, path, port, tls"),
    ],
)
def test_invalid_field_is_named_in_the_rejection(change: dict[str, Any], message: str) -> None:
    """For a non-canonical value, the message gives the canonical form."""
    reason, actual = Routes().refused("shop", **change)
    assert reason == "invalid"
    assert message in actual


@pytest.mark.parametrize("port", [1, 65535])
@pytest.mark.parametrize(
    "host", ["*", "*.example.org", "localhost", "xn--bro-hoa.example", "10.0.0.1"]
)
@pytest.mark.parametrize("path", ["/", "/.well-known/x", "/a%20b", "/~me/a.b-c_d"])
def test_valid_hosts_paths_and_ports_are_accepted(port: int, host: str, path: str) -> None:
    assert isinstance(Routes().put("shop", host=host, path=path, port=port), Applied)


def test_host_and_path_belong_to_one_route() -> None:
    routes = Routes()
    routes.put("shop")
    taken = ("conflict", "ingress b2b: shop.example.org/ is taken by ingress shop")
    assert routes.refused("b2b") == taken
    assert isinstance(routes.put("shop", port=81), Applied), "it has the place itself"
    assert isinstance(routes.put("b2b", path="/b2b"), Applied)
    assert routes.refused("b2b") == taken
    routes.put("shop", path="/shop")
    assert isinstance(routes.put("b2b"), Applied)
    routes.send(DeleteIngress("b2b"))
    assert isinstance(routes.put("shop"), Applied)


def test_route_conflicts_are_checked_at_the_end_of_a_transaction() -> None:
    """Routes may therefore swap locations or take over the location of a deleted route."""
    routes = Routes()
    blue = SPEC
    green = {**SPEC, "host": "next.example.org"}
    assert isinstance(routes.put("blue", **blue), Applied)
    assert isinstance(routes.put("green", **green), Applied)

    def transact(*commands: Command) -> Outcome:
        return routes.send(Transaction([to_operation(command) for command in commands]))

    swap = PutIngress("blue", green), PutIngress("green", blue)
    assert isinstance(transact(*swap), Applied)
    assert isinstance(transact(PutIngress("shop", blue), DeleteIngress("green")), Applied)
    before = routes.machine.fingerprint("ingress")
    outcome = transact(PutIngress("a", {**SPEC, "path": "/a"}), PutIngress("b", blue))
    assert isinstance(outcome, Rejected)
    assert outcome.message == "ingress b: shop.example.org/ is taken by ingress shop"
    assert routes.machine.fingerprint("ingress") == before
    assert routes.refused("c")[0] == "conflict"


def test_routes_of_the_previous_release_remain_usable() -> None:
    """Its log may contain duplicate locations and non-canonical forms."""
    routes = Routes()
    assert isinstance(routes.send_old("one", host="Example.org", path="/a/"), Applied)
    for name in ("two", "three"):
        assert isinstance(routes.send_old(name), Applied)
    view = routes.machine.view()
    routes.machine.load(list(view.rows()), revision=view.revision, epoch=1, time_ms=NOW_MS)
    assert isinstance(routes.put("two", port=81), Applied)
    assert routes.refused("four")[0] == "conflict"
    routes.send(DeleteIngress("two"))
    assert routes.refused("four")[1].endswith("is taken by ingress three")
    routes.send(DeleteIngress("three"))
    assert isinstance(routes.put("four"), Applied)
