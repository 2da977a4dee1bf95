"""Tests that reused packers carry no state from one value to the next."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack


def test_failed_pack_leaves_no_partial_data() -> None:
    for _ in range(2):
        with pytest.raises(TypeError, match="object"):
            pack(["begin", object()])
        assert pack(1) == b"\x01"


def test_large_and_small_values_can_alternate() -> None:
    large = bytes(limits.MIB)
    assert pack(large)[5:] == large
    assert pack([1, "a"]) == b"\x92\x01\xa1a"
    assert pack(large)[5:] == large
