"""Extension tables as an embedding service uses them."""

from __future__ import annotations

import pytest

from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import Actor, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.extensions import CallStamp, Changes, Extension
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied
from heroctl_core.state.table_view import TableView
from heroctl_core.values.rows import ExtensionRow
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.watches import actor, take_changes

NOBODY = Actor("nobody")


def test_call_changes_rows_synchronously_or_through_submit(catalogue: Catalogue) -> None:
    flags = catalogue.extensions["flags"]
    assert flags.call(b"dark=on").revision == 1
    assert catalogue.submit(flags.call_command(b"beta=off")).result() == Applied(2)
    assert (flags.get("dark"), flags.get("other")) == (b"on", None)
    assert dict(catalogue.view().items("ext-flags")) == {"dark": b"on", "beta": b"off"}


def test_rejection_by_the_extension_reaches_the_caller(catalogue: Catalogue) -> None:
    with pytest.raises(CommandRejected, match="a flag needs a name") as caught:
        catalogue.extensions["flags"].call(b"=on")
    assert caught.value.reason == "invalid"


def test_payload_that_breaks_apply_is_refused(catalogue: Catalogue) -> None:
    flags = catalogue.extensions["flags"]
    with pytest.raises(CommandRejected, match="cannot apply this payload: UnicodeDecodeError"):
        flags.call(b"\xff=on")
    with pytest.raises(CommandRejected, match="cannot apply this payload: TypeError"):
        flags.call(b"oops=on")
    with pytest.raises(CommandRejected, match="must be bytes"):
        flags.call("dark=on")  # type: ignore[arg-type]
    assert flags.call(b"dark=on").revision == 1


def test_payload_is_validated_against_current_rows(replicator: InMemoryReplicator) -> None:
    """On a lagging node, `apply` might not find the rows that it needs."""

    def flip(rows: TableView, payload: bytes, _: CallStamp) -> Changes:
        state = rows.get("lamp")
        if payload == b"install":
            return {"lamp": b"off"}
        return {"lamp": {b"off": b"on", b"on": b"off"}[state]}  # type: ignore[index]

    lamps = Extension("lamps", flip)
    replicator.machine.register([lamps])
    table = Catalogue(replicator, Keyring.create, extensions=[lamps]).extensions["lamps"]
    table.call(b"install")
    before = StateMachine()
    before.register([lamps])
    replicator.fall_behind(before)
    table.call(b"flip")
    assert table.get("lamp") == b"on"


def test_calls_and_reads_are_authorized_by_extension_name(catalogue: Catalogue) -> None:
    flags = catalogue.extensions["flags"]
    for refused in (lambda: flags.call(b"a=b", actor=NOBODY), lambda: flags.get("a", actor=NOBODY)):
        with pytest.raises(CommandRejected) as caught:
            refused()
        assert caught.value.reason == "denied"
    with pytest.raises(CommandRejected, match="nobody may not write extension flags"):
        flags.call(b"\xff=on", actor=NOBODY)  # The denial comes before validation.
    rule = Rule("extension", "flags", ("read", "write"))
    flags.call(b"a=b", actor=actor(rule))
    assert flags.get("a", actor=actor(rule)) == b"b"


def test_extension_rows_are_watched_by_prefix_and_permission(catalogue: Catalogue) -> None:
    flags = catalogue.extensions["flags"]
    some = catalogue.watches.open("ext-flags/da")
    everything = catalogue.watches.open("")
    rule = Rule("extension", "other", ("read",))
    others = catalogue.watches.open("", actor=actor(rule))
    for payload in (b"dark=on", b"beta=on", b"dark="):
        flags.call(payload)
    catalogue.jobs.put("web", {})
    seen = [(change.kind, change.name) for change in take_changes(everything, 4)]
    assert seen[2:] == [("ext-flags", "dark"), ("job", "web")]
    first, last = take_changes(some, 2)
    assert (first.action, first.value) == ("put", ExtensionRow("ext-flags", "dark", b"on"))
    assert (last.action, last.revision) == ("delete", 3)
    assert first.to_json()["value"] == {"kind": "ext-flags", "name": "dark", "row": "b24="}
    assert others.take() == []
