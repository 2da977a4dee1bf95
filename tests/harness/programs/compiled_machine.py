"""Apply logs to a state machine and report the results, for tests/property/test_compiled.py.

As a program, it runs with a wheel on PYTHONPATH. Each input line is a hex-encoded msgpack log.
"""

import sys

import msgpack

from heroctl_core.state import machine as module
from heroctl_core.state.extensions import CallStamp, Extension, Refusal
from heroctl_core.state.outcome import Stamp


def note(rows, payload: bytes, stamp: CallStamp):  # type: ignore[no-untyped-def]
    """Return valid and invalid extension results of every kind."""
    if not payload:
        return Refusal("invalid", "an empty note")
    key = f"{payload[0] % 4}"
    answers = [{key: payload}, {key: None}, {1: b"1"}, {key: "text"}, {"a\n": b"1"}, {key: b""}]
    return answers[payload[-1] % len(answers)]


def replay_log(log: list[tuple[bytes, int, int]]) -> list[str]:
    """Return all outcomes and exceptions, followed by the machine's whole state."""
    machine = module.StateMachine()
    machine.register([Extension("notes", note)])
    found = []
    for command, index, time_ms in log:
        try:
            found.append(repr(machine.apply(command, Stamp(index, time_ms))))
        except Exception as error:  # noqa: BLE001  # The message is part of the comparison.
            found.append(f"{type(error).__name__}: {error}")
    dump = machine.dump()
    held = [sorted(dump.view.rows()), dump.view.versions, machine.fingerprints()]
    numbers = [machine.revision, machine.time_ms, machine.size_bytes]
    events = machine.history.read_after(0, 10**6)
    return [
        *found,
        *map(repr, [held, numbers, events, dump.requests.to_bytes(), dump.audit.to_bytes()]),
    ]


if __name__ == "__main__":
    print(module.__file__, flush=True)
    for line in sys.stdin:
        print(msgpack.packb(replay_log(msgpack.unpackb(bytes.fromhex(line)))).hex(), flush=True)
