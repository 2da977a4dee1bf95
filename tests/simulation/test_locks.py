"""Mutual exclusion of a lock under simulated faults.

Each lock rule is removed once to show that it is needed. Scenarios that random seeds rarely reach
are staged.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import cache

import pytest

from heroctl_core.errors import NotApplied
from heroctl_core.raft.interface import AdminOperation, Renewal
from heroctl_core.state.envelope import SCHEMA, Envelope, encode
from heroctl_core.state.lock_commands import HoldLock, TakeLock
from heroctl_core.state.rows import LOCKS
from tests.harness.in_memory.raft_bench import RaftBench
from tests.harness.simulation.locks import TTL_S
from tests.harness.simulation.simulate import run_locks
from tests.harness.simulation.weakened_locks import LOCKS_WITHOUT, LockRules

# A seed always gives the same run, so the tests of this module share their runs.
run_once = cache(run_locks)

NOW_MS = 1_700_000_000_000
LEASE = b"1" * 16
HOLD_LEASE = b"2" * 16


def start_with_lock(rules: LockRules) -> RaftBench:
    """Return three nodes, led by a, with a newly acquired lock."""
    bench = RaftBench(node=rules.parts.node)
    bench.start_cluster()
    for node in bench.nodes.values():
        node.schemas.update(dict.fromkeys("abc", SCHEMA))
    take = TakeLock("invoices", LEASE, "web-1", int(TTL_S * 1000))
    bench.nodes["a"].propose(encode(Envelope(b"r" * 16, NOW_MS, "ci", "t", take)), b"r" * 16)
    bench.run(0.2)
    assert bench.nodes["a"].machine.get(LOCKS, "invoices") is not None
    return bench


def renew_at_a_deposed_leader(rules: LockRules) -> bool:
    """Renew at a leader whose round is confirmed by a successor that missed the renewal."""
    bench = start_with_lock(rules)
    output = list[Renewal]()
    bench.nodes["a"].locks.renew_leases([LEASE], [], output.append)
    bench.elect("b")
    bench.run(0.5)
    return bool(output)


def renew_at_a_leader_that_is_cut_off(rules: LockRules) -> bool:
    """Renew at a partitioned leader after another node has been elected."""
    bench = start_with_lock(rules)
    output = list[Renewal]()
    bench.elect("b", cut="a")
    bench.nodes["a"].locks.renew_leases([LEASE], [], output.append)
    return bool(output)


def renew_during_expiry(rules: LockRules) -> bool:
    """Renew a lease whose expiry is in the leader's log but not yet applied.

    This can happen if a round is confirmed while the leader has many entries to apply.
    """
    bench = start_with_lock(rules)
    bench.run(TTL_S - 0.5)
    last = bench.list_log_positions("a")[-1]
    while bench.list_log_positions("a")[-1] == last:
        bench.clock.advance(0.01)
        bench.run_iteration("a")
    return LEASE in bench.nodes["a"].locks._build_renewal_response([LEASE], ()).alive


def drop_at_a_deposed_leader(rules: LockRules) -> bool:
    """Expire a lease at a deposed leader, although the new leader has renewed it."""
    bench = start_with_lock(rules)
    output = list[Renewal]()
    bench.run(TTL_S - 0.4)
    bench.elect("b", cut="a")
    bench.nodes["b"].locks.renew_leases([LEASE], [], output.append)
    bench.run(0.6, cut="a")
    node = bench.nodes["a"]
    if not node.leading:  # It wakes up and checks its leases before it hears from any peer.
        node.locks.expire_leases(bench.clock.monotonic_s())
    bench.run(1.0)
    assert output and LEASE in output[0].alive
    return bench.nodes["b"].machine.get(LOCKS, "invoices") is None


def propose_hold(bench: RaftBench, ttl_ms: int) -> None:
    request_id = ttl_ms.to_bytes(16)
    command = HoldLock("primary", HOLD_LEASE, "db-1", ttl_ms)
    bench.nodes["a"].propose(encode(Envelope(request_id, NOW_MS, "ci", "t", command)), request_id)
    bench.run(0.2)


def shorten_after_a_renewal(rules: LockRules) -> bool:
    """Apply a delayed write that shortens a TTL, for which the holder has since renewed."""
    bench = start_with_lock(rules)
    propose_hold(bench, 60_000)
    bench.nodes["a"].locks.renew_leases([HOLD_LEASE], [], lambda _: None)
    propose_hold(bench, 5_000)
    bench.run(6.0)
    return HOLD_LEASE not in bench.nodes["a"].machine.leases


def hold_during_the_pause_after_a_restore(rules: LockRules) -> bool:
    bench = start_with_lock(rules)
    bench.nodes["a"].locks.grants_from_s = bench.clock.monotonic_s() + 120
    with suppress(NotApplied):
        propose_hold(bench, 5_000)
    return HOLD_LEASE in bench.nodes["a"].machine.leases


STAGED: dict[str, Callable[[LockRules], bool]] = {
    "lock-term": renew_at_a_deposed_leader,
    "lock-round": renew_at_a_leader_that_is_cut_off,
    "lock-dropped": renew_during_expiry,
    "lock-hold-promise": shorten_after_a_renewal,
    "lock-hold-restore": hold_during_the_pause_after_a_restore,
    "lock-drop-in-turn": drop_at_a_deposed_leader,
}
# For each rule: a seed that failed without it, and the expected violation. Faults, clients and the
# network draw from one generator, so one frame more or less changes the rest of a run. The test
# then searches for another seed; recording that one here only saves time.
SEARCHED_SEEDS = range(500)
MET_BY_SEEDS = {
    "lock-full-ttl": (2, "two have the lock"),
    "lock-stalls": (0, "lets a dead holder keep its lock"),
    "lock-leader-clock": (3, "expired early"),
    "lock-order": (0, "served out of order"),
    "lock-hold-shorter-ttl": (234, "two have the lock"),
    "lock-own-clock": (3, "two have the lock"),
    "lock-from-sending": (37, "two have the lock"),
    "lock-restore-wait": (50, "two have the lock"),
    "lock-restore-revision": (20, "came after"),
    "lock-restore-online": (8, "two have the lock"),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(n, marks=pytest.mark.long) for n in (10, 20, 30))]
)
def test_lock_never_has_two_holders(first: int) -> None:
    """Fencing tokens rise, and a dead holder's lock is free one TTL after the last election."""
    for run in map(run_once, range(first, first + 10)):
        assert run.violation is None, run.command()


@pytest.mark.parametrize("rule", STAGED)
def test_staged_scenario_fails_only_without_the_rule(rule: str) -> None:
    assert not STAGED[rule](LockRules())
    assert STAGED[rule](LOCKS_WITHOUT[rule])


@pytest.mark.slow
@pytest.mark.parametrize("rule", MET_BY_SEEDS)
def test_seed_fails_only_without_the_rule(rule: str) -> None:
    recorded, what = MET_BY_SEEDS[rule]
    for seed in (recorded, *SEARCHED_SEEDS):
        if what in (run_locks(seed, rule).violation or ""):
            break
    else:
        pytest.fail(f"no seed fails without {rule}")
    print(f"seed {seed} fails without {rule}")
    assert run_once(seed).violation is None


def test_failed_transfer_does_not_prolong_a_dead_holders_lock() -> None:
    bench = start_with_lock(LockRules())
    leader = bench.nodes["a"]
    leader.admin_requests.submit(AdminOperation.TRANSFER, "c")
    bench.run(0.01, cut="c")
    assert not leader.leadership.has_capacity()
    leader.locks.on_become_leader()
    bench.run(TTL_S + 0.5, cut="c")
    assert LEASE not in leader.machine.leases


def test_every_rule_is_tested() -> None:
    assert STAGED.keys() | MET_BY_SEEDS.keys() == LOCKS_WITHOUT.keys()


@pytest.mark.long
def test_seeds_exercise_lock_handovers() -> None:
    stats: Counter[str] = Counter()
    for run in map(run_once, (*range(70), 88, 123, 153)):
        stats.update(run.stats)
    least = {"granted": 60, "renewed": 120, "released": 10, "died": 5, "told to try": 15}
    least |= {"restored": 8, "restored online": 15, "suspended": 15, "served in order": 60}
    least |= {"served after parking": 15, "handed over in one entry": 10}
    least |= {"held": 10, "hold renewed": 30, "hold shortened": 5, "hold released": 3}
    least |= {"held after a restore": 1, "leader stalls": 300, "expired between stalls": 50}
    assert not {what: stats[what] for what, count in least.items() if stats[what] < count}
