"""Tests for the hints that every error carries."""

from __future__ import annotations

import pickle
import traceback

import pytest

from heroctl_core import Conflict, Denied, Invalid, LockHeld, NotFound, TooLarge
from heroctl_core.errors import CommandRejected, NoLeader, UsageError


def format_traceback(error: BaseException) -> str:
    return "".join(traceback.format_exception(error))


def test_traceback_shows_the_hint() -> None:
    assert format_traceback(UsageError("no", hint="say yes")).endswith(
        "UsageError: no\nhint: say yes\n"
    )
    assert format_traceback(NoLeader("none")).endswith(
        f"NoLeader: none\nhint: {NoLeader.default_hint}\n"
    )
    assert format_traceback(UsageError("no")).endswith("UsageError: no\n")


def test_a_traceback_shows_the_last_hint_only() -> None:
    error = UsageError("no", hint="say yes")
    error.hint = "ask again"
    assert format_traceback(error).endswith("UsageError: no\nhint: ask again\n")


def test_hint_survives_pickling() -> None:
    error = pickle.loads(pickle.dumps(CommandRejected("denied", "no", hint="ask")))
    assert (error.reason, error.hint) == ("denied", "ask")
    assert format_traceback(error).endswith("hint: ask\n")


@pytest.mark.parametrize(
    ("reason", "kind"),
    [
        ("not_found", NotFound),
        ("conflict", Conflict),
        ("denied", Denied),
        ("invalid", Invalid),
        ("too_large", TooLarge),
        ("request_expired", CommandRejected),
    ],
)
def test_reason_selects_the_class_of_a_rejection(reason: str, kind: type) -> None:
    error = CommandRejected(reason, "no")
    for same in (
        error,
        pickle.loads(pickle.dumps(error)),
        CommandRejected(reason=reason, message="no"),
    ):
        assert (type(same), same.reason, str(same)) == (kind, reason, "no")


def test_specific_rejection_needs_only_a_message() -> None:
    error = pickle.loads(pickle.dumps(LockHeld("taken", hint="wait")))
    assert (type(error), error.reason, error.exit_code) == (LockHeld, "conflict", 14)
    assert (error.args, error.hint) == (("taken",), "wait")
    with pytest.raises(TypeError, match="needs a reason and a message"):
        CommandRejected("something went wrong")
