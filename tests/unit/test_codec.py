"""Packers are used again: nothing of one value may be left for the next."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack


def test_a_value_that_cannot_be_packed_leaves_nothing_behind() -> None:
    """It fails in the middle, when the begin is packed already."""
    for _ in range(2):
        with pytest.raises(TypeError, match="object"):
            pack(["begin", object()])
        assert pack(1) == b"\x01"


def test_large_and_small_values_take_turns() -> None:
    """A packer that had to grow for one is not kept."""
    large = bytes(limits.MIB)
    assert pack(large)[5:] == large
    assert pack([1, "a"]) == b"\x92\x01\xa1a"
    assert pack(large)[5:] == large
