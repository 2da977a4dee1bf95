"""Apply gives an outcome for any command that an older release let into the log."""

from __future__ import annotations

import inspect
import sys
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base.quoting import quote
from heroctl_core.errors import StateDefect
from heroctl_core.state.command_kinds import KINDS
from heroctl_core.state.commands import EXPECT, CallExtension, PutIngress
from heroctl_core.state.extensions import Extension, Refusal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Rejected
from heroctl_core.state.requests import RequestTable
from tests.harness.example_counts import sample_cases
from tests.harness.fuzzers.hostile_values import (
    ENCODABLE,
    HOSTILE,
    Color,
    iter_paths,
    make_nested,
    replace_at,
)
from tests.harness.samples.example_commands import (
    EXAMPLE_BODIES,
    apply_unchecked,
    example_machine,
    load_dump,
)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: KINDS[kind].__name__)
def test_any_value_in_any_field_has_an_outcome(kind: int) -> None:
    machine = example_machine()
    body = EXAMPLE_BODIES[kind]
    cases = [(path, value) for path in iter_paths(body) for value in ENCODABLE.values()]
    for number, (path, value) in enumerate(sample_cases(cases), 1000):
        try:
            outcome = apply_unchecked(machine, kind, replace_at(body, path, value), number)
        except StateDefect as defect:  # A node must stop rather than skip such a call.
            assert kind == CallExtension.kind and "needs extension" in defect.message
            continue
        if isinstance(outcome, Applied):  # Start again, so that the next case gets as far.
            machine.dump().requests.to_bytes()
            machine = example_machine()
    load_dump(machine.dump())


@pytest.mark.parametrize("depth", [40, 400, 1000])
def test_nested_field_is_refused_alike_on_a_nearly_full_stack(depth: int) -> None:
    """The message is the one that release 0.5.0 gives when its stack is deep enough."""
    body = replace_at(EXAMPLE_BODIES[PutIngress.kind], (1, "port"), make_nested(depth))
    machine = example_machine()
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(len(inspect.stack(0)) + 60)
    try:
        outcome = apply_unchecked(machine, PutIngress.kind, body)
    finally:
        sys.setrecursionlimit(limit)
    message = f"ingress shop: port is {'[' * depth}{']' * depth}, allowed: 1 to 65535"
    if len(message) > limits.MESSAGE_BYTES:
        message = message[: limits.MESSAGE_BYTES - 3] + "..."
    assert outcome == Rejected("invalid", message, machine.revision)


def test_lone_expectation_is_refused() -> None:
    outcome = apply_unchecked(StateMachine(), EXPECT, ["jobs", "web", 1])
    assert isinstance(outcome, Rejected) and outcome.reason == "invalid"


class Reason(str):
    __slots__ = ()


@pytest.mark.parametrize(
    ("refusal", "reason", "message"),
    [
        (Refusal("not_found", "no \ud800"), "not_found", "no \\ud800"),
        (Refusal(Reason("conflict"), Color.RED), "conflict", "red"),
        (Refusal([], HOSTILE["unprintable integer"]), "invalid", "a number of 16610 bits"),  # type: ignore[arg-type]
    ],
    ids=["surrogate", "subclasses of str", "no text at all"],
)
def test_any_refusal_of_an_extension_survives_a_dump(
    refusal: Refusal, reason: str, message: str
) -> None:
    machine = StateMachine()
    machine.register([Extension("accounts", lambda *_: refusal)])
    outcome = apply_unchecked(machine, CallExtension.kind, ["accounts", 1, b""])
    assert outcome == Rejected(reason, message, 0)
    assert (
        RequestTable.from_bytes(machine.dump().requests.to_bytes()).get_outcome(bytes(16))
        == outcome
    )


@pytest.mark.parametrize(
    "value", [[], (), (1,), {"a": [1.5, None], b"b": ("it's", {})}, make_nested(9)]
)
def test_quote_is_a_prefix_of_repr(value: Any) -> None:
    assert quote(value) == repr(value)
    assert quote(value, 1) == repr(value)[0] + "..."
