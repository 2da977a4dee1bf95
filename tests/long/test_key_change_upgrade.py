"""A key change in a cluster in which one member still runs release 0.7.0."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.crypto.keys import combine_keys, format_key_file, generate_key, load_key_file
from heroctl_core.errors import NotApplied
from tests.harness.operators.key_change import KeyChange
from tests.harness.releases import RELEASES, install_release
from tests.harness.sites.empty_site import EmptySite, find_loopback_addresses

pytestmark = pytest.mark.long


def test_only_a_large_kit_needs_upgraded_members(tmp_path: Path) -> None:
    release = install_release(RELEASES["0.7.0"], tmp_path / "release")
    with EmptySite(tmp_path, find_loopback_addresses("a", "b")) as site:
        change = KeyChange(site)
        change.create_cluster()
        change.join("b", change.old_kit)
        site.nodes["b"].env["PYTHONPATH"] = str(release)
        change.start("b")
        change.wait_for_voters(2)
        assert "cannot check" in change.run("b", "key", "confirm", change.old_kit)

        key = load_key_file(change.kit)
        large = tmp_path / "large"
        large.touch(0o600)
        earlier = [key, *(generate_key() for _ in range(60))]
        large.write_bytes(format_key_file(combine_keys(generate_key(), earlier)))
        assert "runs on b" in change.run("a", "key", "install", large, code=NotApplied.exit_code)

        change.run("b", "key", "install", change.kit)
        change.restart("b")
        site.wait(lambda: key.key_id in str(site.status("a")["warnings"]), "a sees the new key")
        change.run("a", "key", "install", change.kit)
        change.restart("a")
        done = change.run("a", "key", "finish", change.kit, "--cut-off-clients")
        assert "refuses the earlier keys" in done

        del site.nodes["b"].env["PYTHONPATH"]
        change.restart("b")
        change.wait_for_voters(2)
        assert "4 KiB" not in change.run("a", "key", "install", large)
