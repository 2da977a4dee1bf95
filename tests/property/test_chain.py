"""A snapshot and its change segments give any revision, wherever the segments start."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.backup.naming.names import parse_segment_name
from heroctl_core.base.codec import unpack
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.recovery.source.chain import RecoveryTarget, ReplayState, apply_segments
from heroctl_core.snapshot.change_segment import decode_segment
from heroctl_core.state.secrets import KEYRING_KEY, list_ciphertexts
from tests.harness.example_counts import scale_examples
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster

# Each step is a batch of changes, a segment that may overlap the last one, or a key rotation.
parts = st.lists(
    st.one_of(
        st.tuples(st.just("change"), st.integers(1, 25)),
        st.tuples(st.just("store"), st.integers(0, 15)),
        st.tuples(st.just("rotate"), st.just(0)),
    ),
    min_size=1,
    max_size=12,
)


def select_comparable(prints: dict[str, int]) -> dict[str, int]:
    """Return the fingerprints to compare. The keyring is checked by opening the secrets."""
    return {kind: p for kind, p in prints.items() if kind not in ("backups", "keyring", "metrics")}


def open_every_secret(state: ReplayState) -> None:
    row = state.tables["keyring"].get(KEYRING_KEY)
    assert row is not None
    keyring = Keyring.load(row)
    for name, secret in state.tables["secrets"].view().items():
        for sealed in list_ciphertexts(unpack(secret)):
            keyring.open(name, sealed)


@settings(max_examples=scale_examples(60))
@given(st.integers(0, 2**32), parts, st.data())
def test_any_revision_can_be_reached(
    seed: int, history: list[tuple[str, int]], data: st.DataObject
) -> None:
    """The rows match that revision and every secret opens. Metrics come from the snapshot."""
    cluster = ChangingCluster(seed)
    cluster.apply_random_changes(20)
    state = cluster.state()
    metrics = state.tables["metrics"].fingerprint
    for what, number in history:
        if what == "change":
            cluster.apply_random_changes(number)
        elif what == "rotate":
            cluster.rotate_data_key()
        elif cluster.machine.revision > cluster.stored:
            cluster.store_segment(after=max(cluster.stored - number, 0))
    if cluster.machine.revision > cluster.stored:
        cluster.store_segment()
    wanted = data.draw(st.integers(state.now.revision, cluster.machine.revision))
    names = {name: says for name in cluster.files if (says := parse_segment_name(name))}
    found = apply_segments(
        state,
        names,
        lambda name: decode_segment(cluster.files[name], [KEY]),
        RecoveryTarget(before=wanted + 1),
    )
    assert (found.foreign, found.behind_gap) == (0, 0)
    assert state.now.revision == wanted
    assert select_comparable(state.fingerprints()) == select_comparable(
        cluster.fingerprints_by_revision[wanted]
    )
    assert state.tables["metrics"].fingerprint == metrics
    open_every_secret(state)
