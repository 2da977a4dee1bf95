"""The buffers of a connection to another node."""

from __future__ import annotations

from unittest.mock import Mock

from heroctl_core.raft.network.channel import PeerChannel


def test_flush_works_while_a_profiler_holds_the_sent_data() -> None:
    send = Mock(side_effect=len)  # It keeps its arguments, as a caller of gc.get_objects() does.
    channel = PeerChannel(Mock(send=send), None, 0.0, "a peer")
    channel.queue_frame(b"frame")
    assert channel.flush() and not channel.has_output
