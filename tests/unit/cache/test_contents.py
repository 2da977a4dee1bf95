"""The contents of a cache when the permission to read it is revoked."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import yaml

from heroctl_core.cache import contents as module
from heroctl_core.cache.contents import CacheContents
from heroctl_core.errors import CommandRejected


def test_denial_keeps_the_rows_for_reads_in_progress() -> None:
    """A service would treat an empty cache as "no rows exist" and act on that."""
    contents = CacheContents[int]()
    contents.begin_reload()
    contents.apply_change("", 5, "web", 1)
    contents.advance_to("1.5", 0.0)
    contents.deny_reads(CommandRejected("denied", "gone"))
    assert contents.refused is not None
    assert contents.rows == {"web": 1}


def test_reload_after_a_denial_takes_the_age_of_its_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The new node may lag behind the previous one."""
    monkeypatch.setattr(module, "seconds_since_boot", lambda: 100.0)
    contents = CacheContents[int]()
    contents.begin_reload()
    contents.advance_to("1.5", 100.0)
    contents.deny_reads(CommandRejected("denied", "gone"))
    contents.begin_stream()
    contents.begin_reload()
    contents.advance_to("1.4", 40.0)
    assert (contents.revision, contents.age_s) == (4, 60.0)


def test_reload_reports_only_the_differences() -> None:
    seen: list[tuple[str, int | None]] = []
    contents = CacheContents[int](lambda name, value: seen.append((name, value)))
    for rows in ({"gone": 1, "same": 1, "changed": 1}, {"same": 1, "changed": 2, "new": 1}):
        contents.begin_reload()
        for name, value in rows.items():
            contents.apply_change("", 5, name, value)
        contents.advance_to("1.5", 0.0)
    assert seen == [("changed", 2), ("gone", None), ("new", 1)]


@pytest.mark.parametrize("dump", [yaml.safe_dump, yaml.dump])
def test_cached_value_is_written_as_plain_yaml(dump: Callable[[object], str]) -> None:
    contents = CacheContents()
    value = {"ports": [80, {"tls": 443}]}
    contents.begin_reload()
    contents.apply_change("", 5, "web", value)
    contents.advance_to("1.5", 0.0)
    assert dump(contents.rows["web"]) == dump(value)
