"""Properties of the state machine over generated lists of commands, good and malformed."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.base.codec import pack, unpack
from heroctl_core.recovery.applying.online_target import build_staging_commands
from heroctl_core.state.cluster_commands import AbortRestore, CommitRestore, StageRows
from heroctl_core.state.command_kinds import FIELD_COUNTS, KINDS, Command
from heroctl_core.state.envelope import VERSION, Envelope, decode, encode
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.metrics import decode_block_samples
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.points import (
    NO_RISE,
    build_empty_block_tail,
    choose_decimal_scale,
    decode_columns,
    encode_samples,
)
from heroctl_core.state.rows import KINDS as SECTIONS
from heroctl_core.state.staged_changes import STAGED_CHANGES
from heroctl_core.state.tables import FINGERPRINT_MASK, STAGED, row_digest
from tests.harness.example_counts import scale_examples
from tests.harness.samples.command_strategies import BODIES, NOW_MS, commands, junk, packable
from tests.harness.samples.notes_extension import make_machine_with_notes

histories = st.lists(commands(), max_size=40)


def run(machine: StateMachine, history: list[tuple[bytes, Stamp]]) -> list[Outcome]:
    return [machine.apply(command, stamp) for command, stamp in history]


def read_contents(machine: StateMachine) -> tuple[Any, ...]:
    """Return the whole state. Kinds are unordered, because a Raft snapshot reorders them."""
    view = machine.view()
    prints = {kind: view.fingerprint(kind) for kind in view.kinds}
    rows = {kind: list(view.items(kind)) for kind in view.kinds}
    return view.revision, view.epoch, view.time_ms, prints, rows


def test_every_kind_has_a_strategy() -> None:
    """The properties below cover each command kind that exists."""
    assert set(BODIES) == set(KINDS) == set(FIELD_COUNTS)


@given(histories)
def test_equal_commands_give_equal_machines(history: list[tuple[bytes, Stamp]]) -> None:
    """Two machines that apply the same list have equal outcomes, rows and fingerprints."""
    one = make_machine_with_notes()
    two = make_machine_with_notes()
    assert run(one, history) == run(two, history)
    assert read_contents(one) == read_contents(two)
    assert one.dump().requests.to_bytes() == two.dump().requests.to_bytes()
    assert one.audit.to_bytes() == two.audit.to_bytes()


@given(histories)
def test_every_reachable_state_satisfies_invariants(history: list[tuple[bytes, Stamp]]) -> None:
    machine = make_machine_with_notes()
    run(machine, history)
    view = machine.view()
    assert find_violations(view) == []
    rows = (row for kind, _, row in view.rows() if not kind.startswith(STAGED))
    assert machine.size_bytes == sum(map(len, rows))
    for kind in view.kinds:
        digests = sum(row_digest(kind, key, row) for key, row in view.items(kind))
        assert view.fingerprint(kind) == digests & FINGERPRINT_MASK


@given(histories, commands(kinds=(17,)))
def test_rejected_transaction_changes_nothing(
    history: list[tuple[bytes, Stamp]], transaction: tuple[bytes, Stamp]
) -> None:
    machine = make_machine_with_notes()
    run(machine, history)
    before = read_contents(machine)
    for by_kind in before[3:]:  # Any command must discard the parts of an unfinished call.
        by_kind.pop(STAGED_CHANGES, None)
    events = machine.history.read_after(0, 10**6)
    if isinstance(machine.apply(*transaction), Rejected):
        assert read_contents(machine)[3:] == before[3:]
        assert machine.revision == before[0]
        assert machine.history.read_after(0, 10**6) == events
        loaded = make_machine_with_notes()
        loaded.load(machine.view().rows(), revision=0, epoch=1, time_ms=0)
        assert machine._rows.row_count == loaded._rows.row_count
        assert machine.size_bytes == loaded.size_bytes
        assert machine._rows.job_references.counts == loaded._rows.job_references.counts
        assert machine._rows.location_references.counts == loaded._rows.location_references.counts
        assert machine._rows.job_references.keys == loaded._rows.job_references.keys
        assert machine._rows.location_references.keys == loaded._rows.location_references.keys
        assert machine._rows.acl_references.counts == loaded._rows.acl_references.counts
        assert machine._rows.grant_sets.counts == loaded._rows.grant_sets.counts
        assert machine.administrators == loaded.administrators
        assert machine._rows.series_blocks == loaded._rows.series_blocks


@given(histories, histories)
def test_loading_rows_reproduces_the_machine(
    before: list[tuple[bytes, Stamp]], after: list[tuple[bytes, Stamp]]
) -> None:
    source = make_machine_with_notes()
    target = make_machine_with_notes()
    run(source, before)
    view = source.view()
    source.load(list(view.rows()), revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    target.load(view.rows(), revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    assert read_contents(target) == read_contents(source)
    assert run(target, after) == run(source, after)
    assert read_contents(target) == read_contents(source)


@given(histories, histories)
def test_online_restore_replaces_rows_and_references(
    archived: list[tuple[bytes, Stamp]], running: list[tuple[bytes, Stamp]]
) -> None:
    source = make_machine_with_notes()
    target = make_machine_with_notes()
    run(source, archived)
    run(target, running)
    view = source.view()
    kinds = [kind for kind in (*SECTIONS, "ext-notes") if view.count(kind)]
    prints = {kind: view.fingerprint(kind).to_bytes(32) for kind in kinds}
    if target.active_restore is not None:
        apply_now(target, AbortRestore(target.active_restore[0]))
    apply_now(target, StageRows("r", "", []))
    for kind in kinds:
        for command in build_staging_commands("r", kind, view.items(kind)):
            apply_now(target, command)
    apply_now(target, CommitRestore("r", view.revision, view.time_ms, prints))
    # It keeps its own keyring if the archive has none.
    for kind in {*SECTIONS, "ext-notes"} - {"keyring"}:
        assert target.fingerprint(kind) == view.fingerprint(kind)
    assert find_violations(target.view()) == []
    loaded = make_machine_with_notes()
    loaded.load(
        target.view().rows(), revision=target.revision, epoch=target.epoch, time_ms=target.time_ms
    )
    assert target._rows.row_count == loaded._rows.row_count
    assert target.size_bytes == loaded.size_bytes
    assert target.administrators == loaded.administrators
    assert target._rows.series_blocks == loaded._rows.series_blocks
    assert target._rows.host_references.keys == loaded._rows.host_references.keys
    for name in ("job_references", "location_references", "acl_references", "grant_sets"):
        assert getattr(target._rows, name).counts == getattr(loaded._rows, name).counts


def apply_now(machine: StateMachine, command: Command) -> None:
    """Apply a command that must succeed."""
    request_id = b"now" + machine.revision.to_bytes(13)
    envelope = Envelope(request_id, machine.time_ms or NOW_MS, "operator", "test", command)
    outcome = machine.apply(encode(envelope), Stamp(1, machine.time_ms or NOW_MS))
    assert isinstance(outcome, Applied), outcome


@given(histories, histories)
def test_raft_snapshot_carries_the_whole_state(
    before: list[tuple[bytes, Stamp]], after: list[tuple[bytes, Stamp]]
) -> None:
    source = make_machine_with_notes()
    target = make_machine_with_notes()
    run(source, before)
    dump = source.dump()
    target.load_dump(
        dump.view.rows(),
        dump.requests.to_bytes(),
        dump.audit.to_bytes(),
        revision=dump.view.revision,
        epoch=dump.view.epoch,
        time_ms=dump.view.time_ms,
    )
    assert target.dump().requests.to_bytes() == dump.requests.to_bytes()
    assert target.audit.to_bytes() == dump.audit.to_bytes()
    assert run(target, before + after) == run(source, before + after)
    assert read_contents(target) == read_contents(source)
    assert target.audit.head() == source.audit.head()


@given(histories, histories)
def test_view_is_unaffected_by_later_commands(
    before: list[tuple[bytes, Stamp]], after: list[tuple[bytes, Stamp]]
) -> None:
    machine = make_machine_with_notes()
    undisturbed = make_machine_with_notes()
    run(machine, before)
    view = machine.view()
    rows = list(view.rows())
    prints = [view.fingerprint(kind) for kind in view.kinds]
    run(machine, after)
    assert list(view.rows()) == rows
    assert [view.fingerprint(kind) for kind in view.kinds] == prints
    run(undisturbed, before + after)
    assert read_contents(machine) == read_contents(undisturbed)


@settings(max_examples=scale_examples(300))
@given(
    st.sampled_from(sorted(set(BODIES) - {35})),
    junk | st.lists(junk, max_size=6),
    st.integers(1, VERSION),
)
def test_malformed_bodies_are_rejected_without_effect(kind: int, body: Any, version: int) -> None:
    """Extension calls are excluded, because a missing extension raises."""
    machine = make_machine_with_notes()
    parts = [kind, version, bytes(16), NOW_MS, "operator", "test", body]
    if not packable(parts):
        return
    outcome = machine.apply(pack(parts), Stamp(1, NOW_MS))
    if isinstance(outcome, Rejected):
        assert sum(machine.count(kind) for kind in machine.view().kinds) == 0
        assert machine.revision == 0
    else:
        assert find_violations(machine.view()) == []


@given(st.binary(max_size=60))
def test_arbitrary_bytes_are_rejected_as_invalid(data: bytes) -> None:
    outcome = make_machine_with_notes().apply(data, Stamp(1, NOW_MS))
    assert isinstance(outcome, Rejected)
    assert outcome.reason == "invalid"
    try:
        decode(data)
    except ValueError:
        return
    raise AssertionError("decode took what apply refused")


sample_maps = st.dictionaries(
    st.integers(0, 10**8), st.floats(allow_nan=False, allow_infinity=False), max_size=30
)


@given(sample_maps, st.integers(0, 6), st.integers(0, 30), st.sampled_from([0, NO_RISE]))
def test_encoded_samples_round_trip(
    found: dict[int, float], scale: int, cut: int, rise: int
) -> None:
    ordered = [(time_ms, value + 0.0) for time_ms, value in sorted(found.items())]
    first, tail = encode_samples(build_empty_block_tail(0, scale, rise), ordered[:cut])
    second, tail = encode_samples(tail, ordered[cut:])
    columns = decode_columns(first + second, start_ms=0, scale=scale, rise=rise)
    assert list(zip(*columns, strict=True)) == ordered
    assert tail.count == len(ordered)


@given(st.integers(-(10**9), 10**9), st.integers(0, 6))
def test_decimals_have_a_scale(number: int, scale: int) -> None:
    """A decimal number with up to six places is found at that scale or a smaller one."""
    found = choose_decimal_scale(number / 10**scale)
    assert found is not None
    assert found <= scale


@given(st.lists(st.lists(st.tuples(st.integers(0, 10**5), st.integers(0, 10**6)), min_size=1)))
def test_unordered_samples_keep_last_value_per_time(
    batches: list[list[tuple[int, int]]],
) -> None:
    machine = make_machine_with_notes()
    expected = {}
    start_ms = NOW_MS - NOW_MS % 21_600_000
    for i, batch in enumerate(batches):
        pairs = [[start_ms + at, number / 1000] for at, number in batch]
        expected.update(dict(pairs))
        parts = [13, 1, i.to_bytes(16), NOW_MS, "", "", [[["cpu", {}, pairs]]]]
        assert isinstance(machine.apply(pack(parts), Stamp(i, NOW_MS)), Applied)
    found = {
        time_ms: value
        for key, row in machine.view().items("metrics")
        for time_ms, value in decode_block_samples(key, unpack(row))
    }
    assert found == expected
