"""A form that is submitted twice is performed once."""

from __future__ import annotations

import pytest

from heroctl_cli.console.failures import build_error_page
from heroctl_cli.console.page import PageRequest
from heroctl_cli.console.submissions import FormSubmissions
from heroctl_core.errors import Conflict, StorageError
from heroctl_core.raft.interface import make_read_timeout_error

RUN = PageRequest("/tasks/a", form={"do": "run"})
FAILURE = build_error_page(Conflict("it has changed"))


@pytest.mark.parametrize(
    ("first_result", "second", "received_s", "is_performed"),
    [
        ("Done.", RUN, 4.0, False),  # The first is still in progress.
        (FAILURE, RUN, 4.0, False),
        ("Done.", RUN, 5.5, False),
        (FAILURE, RUN, 5.5, True),
        ("Done.", RUN, 6.5, True),
        ("Done.", PageRequest("/tasks/b", form=RUN.form), 4.0, True),
        ("Done.", PageRequest("/tasks/a", form={"do": "pause"}), 4.0, True),
    ],
)
def test_only_a_second_click_shares_the_result(first_result, second, received_s, is_performed):
    submissions = FormSubmissions(iter([0.0, 5.0, received_s, 7.0]).__next__)
    submissions.perform_once(RUN, lambda: first_result)
    result = submissions.perform_once(second, lambda: "Again.")
    assert result == ("Again." if is_performed else first_result)


def test_confirmation_is_shown_briefly_and_only_on_its_page() -> None:
    submissions = FormSubmissions(iter([0.0, 1.0, 2.0, 60.0]).__next__)
    submissions.perform_once(RUN, lambda: "Done.")
    paths = ("/tasks/b", RUN.path, RUN.path)
    assert [submissions.get_confirmation(path) for path in paths] == ["", "Done.", ""]


def test_error_page_has_no_advice_for_programs() -> None:
    page = build_error_page(make_read_timeout_error(5))
    assert page.title == "No leader confirmed the read within 5 s"
    assert page.model.hint == "Try again, or check heroctl status"


def test_heading_keeps_the_case_of_a_leading_name() -> None:
    assert build_error_page(StorageError("near: disk full")).title == "near: disk full"
