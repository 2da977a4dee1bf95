"""Apply logs with the state machine of 0.5.0, for tests/property/test_releases.py.

It runs with that release on PYTHONPATH. Each input line is a hex-encoded msgpack log.
"""

import sys

import msgpack

from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp

for line in sys.stdin:
    machine = StateMachine()
    outcomes = [
        repr(machine.apply(command, Stamp(index, time_ms)))
        for command, index, time_ms in msgpack.unpackb(bytes.fromhex(line))
    ]
    print(msgpack.packb([outcomes, repr(machine.fingerprints())]).hex(), flush=True)
