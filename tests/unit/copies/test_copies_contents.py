"""What a local copy shows around the moment in which the right to see it goes."""

from __future__ import annotations

import pytest

from heroctl_core.cache import contents as module
from heroctl_core.cache.contents import CacheContents
from heroctl_core.errors import CommandRejected


def test_who_was_let_in_before_the_right_went_reads_the_rows() -> None:
    """An empty copy would say that nothing is there, and a service would act on that."""
    contents = CacheContents[int]()
    contents.begin_reload()
    contents.apply_change("", 5, "web", 1)
    contents.advance_to("1.5", 0.0)
    contents.deny_reads(CommandRejected("denied", "gone"))
    assert contents.refused is not None
    assert contents.rows == {"web": 1}


def test_rows_after_a_refusal_are_as_old_as_their_node_says(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They may come from a node that is behind the one before."""
    monkeypatch.setattr(module, "seconds_since_boot", lambda: 100.0)
    contents = CacheContents[int]()
    contents.begin_reload()
    contents.advance_to("1.5", 0.0)
    contents.deny_reads(CommandRejected("denied", "gone"))
    contents.begin_stream()
    contents.begin_reload()
    contents.advance_to("1.4", 60.0)
    assert (contents.revision, contents.age_s) == (4, 60.0)
