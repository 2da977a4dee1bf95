"""Tests for the checker of strict serializability that scripts/faults uses."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace
from itertools import permutations

import pytest

from tests.harness.stress.serializability import (
    ABSENT,
    Outcome,
    Read,
    RowVersion,
    Transaction,
    find_anomalies,
)

History = list[Transaction | Read]


def commit(name: str, revision: int, writes: str, at: tuple[int, int], **expected: int):
    return Transaction(name, expected, list(writes), *at, Outcome.COMMITTED, revision)


def fail(name: str, outcome: Outcome, writes: str, at: tuple[int, int], **expected: int):
    return Transaction(name, expected, list(writes), *at, outcome)


def leave_unknown(name: str, writes: str, started_s: int, **expected: int):
    return Transaction(name, expected, list(writes), started_s)


def read(at: tuple[int, int], *, is_stale: bool = False, **rows: tuple[int, str]):
    versions = {row: RowVersion(*version) for row, version in rows.items()}
    return Read("read", versions, *at, is_stale)


CREATE = commit("t1", 1, "xy", (0, 1), x=0, y=0)
UPDATE = commit("t2", 2, "xy", (2, 3), x=1, y=1)
SLOW_UPDATE = replace(UPDATE, ended_s=99)
OLD = (1, "t1")
NEW = (2, "t2")

# Each history follows CREATE.
CORRECT: dict[str, History] = {
    "reads during a write": [SLOW_UPDATE, read((4, 7), x=NEW, y=NEW), read((5, 6), x=OLD, y=OLD)],
    "old stale reads": [
        UPDATE,
        read((4, 5), is_stale=True, x=OLD),
        read((6, 7), is_stale=True, x=ABSENT, y=ABSENT),
    ],
    "an unknown write that takes effect late": [
        leave_unknown("t2", "xy", 2, x=1, y=1),
        read((4, 5), x=OLD),
        read((6, 7), y=NEW),
        commit("t3", 7, "x", (8, 9), x=2),
    ],
    "an unknown write that never takes effect": [
        leave_unknown("t2", "xy", 2, x=1, y=1),
        commit("t3", 2, "x", (8, 9), x=1),
    ],
    "a rejection because of a concurrent write": [
        SLOW_UPDATE,
        fail("t3", Outcome.REJECTED, "x", (4, 5), x=1),
    ],
}
INCORRECT: dict[str, tuple[str, History]] = {
    "a read of a rejected write": (
        "aborted read",
        [fail("t2", Outcome.REJECTED, "x", (2, 5), y=9), read((3, 4), x=NEW)],
    ),
    "a stale read of a rejected write whose revision is reused": (
        "aborted read",
        [
            fail("t2", Outcome.REJECTED, "x", (2, 5), y=9),
            read((3, 4), is_stale=True, x=NEW),
            commit("t3", 2, "x", (6, 7), x=1),
        ],
    ),
    "a read of a write that was reported as not applied": (
        "aborted read",
        [fail("t2", Outcome.NOT_APPLIED, "x", (2, 3), x=1), read((4, 5), x=NEW)],
    ),
    "a read of an unknown write that cannot have committed": (
        "write skew",
        [leave_unknown("t2", "x", 2, y=9), read((3, 4), is_stale=True, x=NEW)],
    ),
    "two updates of one version": ("lost update", [SLOW_UPDATE, commit("t3", 3, "x", (2, 9), x=1)]),
    "half of a transaction": ("fractured read", [SLOW_UPDATE, read((4, 5), x=NEW, y=OLD)]),
    "half of a transaction in a stale list": (
        "fractured read",
        [UPDATE, read((4, 5), is_stale=True, x=NEW, y=OLD)],
    ),
    "half of an unknown transaction in two gets": (
        "missed write",
        [leave_unknown("t2", "xy", 2, x=1, y=1), read((4, 5), x=NEW), read((6, 7), y=OLD)],
    ),
    "two writes that each expect the other row to be unchanged": (
        "write skew",
        [commit("t2", 2, "x", (2, 9), x=1, y=1), commit("t3", 3, "y", (2, 9), x=1, y=1)],
    ),
    "a write that is ordered before an earlier one": (
        "real-time violation",
        [commit("t2", 3, "x", (2, 3), x=1), commit("t3", 2, "y", (4, 5), y=1)],
    ),
    "a stale read of a write that has not started": (
        "real-time violation",
        [read((2, 3), is_stale=True, x=NEW), commit("t2", 2, "x", (4, 5), x=1)],
    ),
    "a lost acknowledged write": ("missed write", [UPDATE, read((4, 5), x=OLD, y=OLD)]),
    "a lost row": ("missed write", [read((4, 5), x=ABSENT)]),
    "a lost acknowledged write whose revision is reused": (
        "reused revision",
        [commit("t2", 2, "x", (2, 9), x=1), commit("t3", 2, "y", (2, 9), y=1)],
    ),
    "a read that lacks the cause of an earlier rejection": (
        "missed write",
        [SLOW_UPDATE, fail("t3", Outcome.REJECTED, "x", (4, 5), x=1), read((6, 7), x=OLD)],
    ),
    "a rejection whose cause started later": (
        "real-time violation",
        [fail("t3", Outcome.REJECTED, "x", (2, 3), x=1), commit("t2", 2, "x", (4, 5), x=1)],
    ),
    "a rejection although nothing changed": (
        "rejection without a cause",
        [fail("t2", Outcome.REJECTED, "x", (2, 3), x=1)],
    ),
    "a write that is applied twice": ("wrong revision", [UPDATE, read((4, 5), x=(3, "t2"))]),
    "a value from nowhere": ("unwritten value", [read((4, 5), x=NEW)]),
    "a value in another row": ("unwritten value", [read((4, 5), z=OLD)]),
}


@pytest.mark.parametrize("name", CORRECT)
def test_correct_history_passes(name: str) -> None:
    assert find_anomalies([CREATE, *CORRECT[name]]) == []


@pytest.mark.parametrize("name", INCORRECT)
def test_anomaly_is_found(name: str) -> None:
    kind, history = INCORRECT[name]
    assert [anomaly.kind for anomaly in find_anomalies([CREATE, *history])] == [kind]


def generate_history(rng: random.Random, length: int) -> History:
    """Run operations one by one, and give them overlapping times. The last one reads all rows."""
    states = [dict.fromkeys("xy", ABSENT)]
    history: History = []
    for now_s in range(length - 1):
        times = (now_s - rng.uniform(0, 2), now_s + rng.uniform(0, 2))
        state = states[-1]
        rows = rng.sample("xy", rng.randint(1, 2))
        if rng.random() < 0.4:
            is_stale = rng.random() < 0.3
            shown = rng.choice(states) if is_stale else state
            history.append(Read(f"r{now_s}", {row: shown[row] for row in rows}, *times, is_stale))
            continue
        expected = {row: rng.choice(states[-2:])[row].revision for row in rows}
        writes = rows[: rng.randint(1, 2)]
        transaction = Transaction(f"t{now_s}", expected, writes, *times, Outcome.REJECTED)
        if all(state[row].revision == expected[row] for row in rows):
            version = RowVersion(len(states), transaction.id)
            states.append(state | dict.fromkeys(writes, version))
            transaction = replace(transaction, outcome=Outcome.COMMITTED, revision=version.revision)
        history.append(transaction)
    return [*history, Read("last", states[-1], length + 2, length + 3)]


def damage_history(rng: random.Random, history: History) -> None:
    """Change the time or the result of one operation, which may or may not be an anomaly."""
    index = rng.randrange(len(history))
    operation = history[index]
    if rng.random() < 0.4:
        started_s = rng.uniform(-2, len(history) + 2)
        history[index] = replace(operation, started_s=started_s, ended_s=started_s + 0.5)
    elif isinstance(operation, Read):
        writer = rng.choice(history)
        version = RowVersion(getattr(writer, "revision", None) or 1, writer.id)
        rows = {**operation.rows, rng.choice("xy"): rng.choice((version, ABSENT))}
        history[index] = replace(operation, rows=rows)
    elif rng.random() < 0.5:
        history[index] = replace(operation, outcome=Outcome.REJECTED, revision=None)
    else:
        history[index] = replace(operation, outcome=Outcome.COMMITTED, revision=rng.randint(1, 4))


def is_valid_order(order: tuple[Transaction | Read, ...]) -> bool:
    """Apply the definition: run the operations in this order, and compare all results."""
    states = [dict.fromkeys("xy", ABSENT)]
    revision = 0
    for index, operation in enumerate(order):
        state = states[-1]
        if any(later.ended_s < operation.started_s for later in order[index:]):
            return False
        if isinstance(operation, Read):
            allowed = states if operation.is_stale else [state]
            if not any(operation.rows.items() <= each.items() for each in allowed):
                return False
            continue
        holds = all(state[row].revision == at for row, at in operation.expected.items())
        if holds != (operation.outcome is Outcome.COMMITTED):
            return False
        if operation.revision is not None:
            if operation.revision <= revision:
                return False
            revision = operation.revision
            version = RowVersion(revision, operation.id)
            states.append(state | dict.fromkeys(operation.writes, version))
    return True


def test_verdicts_match_a_search_of_all_orders() -> None:
    rng = random.Random(1)
    verdicts: Counter[bool] = Counter()
    for _ in range(400):
        history = generate_history(rng, 5)
        damage_history(rng, history)
        is_serializable = any(map(is_valid_order, permutations(history)))
        assert (not find_anomalies(history)) == is_serializable, history
        verdicts[is_serializable] += 1
    assert min(verdicts[True], verdicts[False]) > 100


def test_long_correct_history_passes() -> None:
    assert find_anomalies(generate_history(random.Random(2), 3000)) == []
