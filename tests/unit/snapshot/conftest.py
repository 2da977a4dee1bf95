"""Fixtures with a small cluster's rows and a way to save them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.tables import Table
from tests.harness.backups.archives import Workshop, make_manifest_header

KINDS = ("keyring", "jobs", "secrets", "acl", "ingress", "nodes", "metrics")


@pytest.fixture
def make_header() -> Callable[..., ManifestHeader]:
    """Return the header factory."""
    return make_manifest_header


@pytest.fixture
def workshop(tmp_path: Path) -> Workshop:
    """Provide 200 jobs, no nodes, and one row of every other kind."""
    tables = {kind: Table(kind) for kind in KINDS}
    for i in range(200):
        tables["jobs"].put(f"job-{i}", pack({"spec": {"image": f"shop/web:{i}"}}))
    for kind in ("keyring", "secrets", "acl", "ingress", "metrics"):
        tables[kind].put(f"{kind}/one", pack({"value": kind}))
    (tmp_path / "spool").mkdir()
    return Workshop(tmp_path, generate_key_file(tmp_path / "backup.key"), tables)
