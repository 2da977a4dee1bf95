"""Retention deletes the automatic claims from before an expired snapshot's generation."""

from __future__ import annotations

import pytest

from heroctl_core.backup.naming.names import ArchiveName
from heroctl_core.errors import StorageDenied
from heroctl_core.recovery.source.claims import (
    AUTOMATIC_CLAIM,
    build_claim_name,
    delete_settled_claims,
)
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.in_memory.memory_storage import MemoryStorage

EXPIRED = ArchiveName("shop", "c" * 12, 200, 5, 0, "0" * 8)


@pytest.fixture
def storage():
    return MemoryStorage("far")


def store(storage, generation, cluster="shop", cluster_id="c" * 12, content=AUTOMATIC_CLAIM):
    name = build_claim_name(cluster, format_timeline_id(cluster_id, generation, "a" * 16))
    storage.put_bytes(name, content)
    return name


def list_names(storage):
    return {listed.name for listed in storage.list()}


def test_only_this_clusters_automatic_claims_of_earlier_generations_are_deleted(storage):
    store(storage, 200), store(storage, 1000), store(storage, 9, content=b"")
    store(storage, 9, cluster="staging"), store(storage, 9, cluster_id="d" * 12)
    storage.put_bytes("heroctl-shop.alive", AUTOMATIC_CLAIM)
    kept = list_names(storage)
    store(storage, 9), store(storage, 199)
    delete_settled_claims(storage, EXPIRED)
    assert list_names(storage) == kept


def test_backlog_is_deleted_in_several_passes_and_a_refusal_is_no_error(storage):
    for generation in range(2, 102):
        store(storage, generation)
    storage.failures["delete"] = StorageDenied("far: the bucket is locked")
    delete_settled_claims(storage, EXPIRED)
    storage.failures.clear()
    delete_settled_claims(storage, EXPIRED)
    assert 0 < len(list_names(storage)) < 100
    delete_settled_claims(storage, EXPIRED)
    assert list_names(storage) == set()
