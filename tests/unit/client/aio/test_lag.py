"""A node that is cut off keeps sending bookmarks, so only their age tells a watch to leave."""

from __future__ import annotations

from unittest.mock import Mock, patch

import pytest

from heroctl_core import Change, Client, Compacted, Unreachable
from heroctl_core.client.blocking import watching
from heroctl_core.client.wire import ServerSentEvent


def make_stream(*ages_s: float | None, then: str) -> Mock:
    """Return a stream of bookmarks with these ages, followed by the change `then`."""
    events = [ServerSentEvent("bookmark", "1.7", {"age_s": age_s}) for age_s in ages_s]
    events.append(ServerSentEvent("put", "1.8", then))
    return Mock(read_events=Mock(side_effect=[[event] for event in events]))


def read_first_change(*streams: Mock | Exception) -> tuple[object, Mock]:
    calls = Mock(open_event_stream=Mock(side_effect=streams))
    return next(iter(watching.Watch(calls, "jobs/", None, 1).begin())).name, calls


@pytest.fixture(autouse=True)
def skip_parsing(monkeypatch: pytest.MonkeyPatch) -> None:
    def build_change(name: str) -> Change:
        return Change("1.8", 8, "put", "job", name, None)

    monkeypatch.setattr(watching, "parse_change", build_change)


@pytest.mark.parametrize("age_s", [11, None])
def test_watch_leaves_a_node_that_is_behind(age_s: float | None) -> None:
    old = make_stream(0, age_s, age_s, then="old")
    change, calls = read_first_change(old, make_stream(age_s, then="new"))
    assert change == "new"
    assert calls.nodes.mark_failed.call_args.args[0] is old.node
    assert "since=1.7" in repr(calls.open_event_stream.call_args)
    old.close.assert_called_once()


def test_watch_stays_after_a_brief_lag() -> None:
    assert read_first_change(make_stream(None, 0, 11, 9, 9, then="old"))[0] == "old"


def test_watch_stays_if_no_other_node_accepts_it() -> None:
    old = make_stream(11, 13, then="old")
    assert read_first_change(old, Unreachable("no node responded"))[0] == "old"
    old.close.assert_not_called()


def test_watch_stays_if_a_restarted_node_restores_the_quorum() -> None:
    """That node's history starts at its Raft snapshot, which can be later than the cursor."""
    old = make_stream(11, 13, 15, 0, 11, 13, 0, then="old")
    assert read_first_change(old, Compacted("too old"), Compacted("too old"))[0] == "old"


def test_watch_ends_if_its_node_stays_cut_off_and_the_cursor_is_compacted() -> None:
    old = make_stream(11, 13, 15, 17, then="old")
    with pytest.raises(Compacted):
        read_first_change(old, Compacted("too old"), Compacted("too old"))


def read_first_streamed_change(*streams: Mock | Exception) -> tuple[object, Mock]:
    """Read from `stream_events`, on which the watch commands and the console rely."""
    with (
        Client("unix:/nonexistent") as client,
        patch.object(client._calls, "open_event_stream", side_effect=streams) as open_stream,
    ):
        events = client.stream_events("/v1/watch?prefix=jobs")
        return next(event.body for event in events if event.name == "put"), open_stream


def test_event_stream_leaves_a_node_that_is_behind() -> None:
    old = make_stream(0, 11, 13, then="old")
    change, open_stream = read_first_streamed_change(old, make_stream(0, then="new"))
    assert change == "new"
    assert open_stream.call_args.args[0].target == "/v1/watch?prefix=jobs&since=1.7"
    old.close.assert_called_once()


def test_event_stream_stays_if_no_other_node_accepts_it() -> None:
    old = make_stream(11, 13, then="old")
    assert read_first_streamed_change(old, Unreachable("no node responded"))[0] == "old"
    old.close.assert_not_called()
