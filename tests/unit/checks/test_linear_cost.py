"""Pure functions need time and memory in proportion to their input."""

from __future__ import annotations

import json
from functools import partial

import pytest

from heroctl_cli.terminal.tables import TableLayout
from heroctl_core.alerts.alerts import LogChannel
from heroctl_core.alerts.notifier import Evaluation, Notifier
from heroctl_core.base.codec import NotCanonical, canonicalize
from heroctl_core.base.json_text import diff_fields
from heroctl_core.base.redaction import HIDDEN
from heroctl_core.config.documents import read_documents
from heroctl_core.values.alerts import Alert, Severity
from tests.harness.work import count_calls, measure_peak_bytes


def test_a_long_key_is_not_repeated_for_every_changed_item() -> None:
    key = "k" * 2000
    before, after = ({"value": {key: [number] * 2000, "n": number}} for number in (0, 1))
    found = diff_fields(before, after)
    assert len(json.dumps(found)) < 2 * len(json.dumps([before, after]))
    assert found == {f"value.{key}": ([0] * 2000, [1] * 2000), "value.n": (0, 1)}


def test_many_changes_with_short_paths_are_listed_individually() -> None:
    found = diff_fields({"ports": [0] * 2000}, {"ports": [1] * 2000})
    assert (len(found), found["ports[1999]"]) == (2000, (0, 1))


def test_nothing_inside_a_hidden_field_is_shown() -> None:
    before, after = ({"value": {"base64": text}} for text in ("ff00", "ff01"))
    assert diff_fields(before, after, hidden=("value",)) == {"value": (HIDDEN, HIDDEN)}


def test_checking_a_value_does_not_copy_its_keys_for_every_item() -> None:
    key = "k" * 1_000_000
    assert measure_peak_bytes(partial(canonicalize, {key: [0, 0]})) < len(key) / 2
    with pytest.raises(NotCanonical, match=r"^spec\.b\[1\]\.c is nan"):
        canonicalize({"a": [[1]], "b": [0, {"c": float("nan")}]}, label="spec")


def test_each_json_document_of_a_file_does_not_scan_the_whole_file() -> None:
    few, many = (
        count_calls(partial(read_documents, '{"a": 1}\n' * count, name="f")) for count in (50, 500)
    )
    assert many < 12 * few


def test_cutting_a_long_cell_measures_it_only_a_few_times() -> None:
    def render() -> list[str]:
        return TableLayout(["NAME", "VALUE"], 12).format_rows(
            [["a", "é" * 2000], ["b", "é" * 2000 + "/x"]]
        )

    assert count_calls(render) < 100 * 2000
    assert render()[1:] == ["a     ééééé…", "b     …ééé/x"]


def test_one_huge_cell_does_not_pad_the_other_rows() -> None:
    rows = [["a", "x" * 100_000, "1"], ["b", "y", "2"]]
    _, huge, small = TableLayout(["NAME", "VALUE", "REVISION"], None).format_rows(rows)
    assert huge.split() == rows[0]
    assert len(small) < 2000


def test_notifying_of_many_alerts_does_not_compare_each_with_all() -> None:
    def notify(count: int) -> int:
        alerts = tuple(Alert("a", str(n), Severity.WARNING, "", "") for n in range(count))
        notifier = Notifier(LogChannel(), "cluster", "node")
        return count_calls(partial(notifier.notify, Evaluation(1, alerts, "own", "own")))

    assert notify(500) < 12 * notify(50)
