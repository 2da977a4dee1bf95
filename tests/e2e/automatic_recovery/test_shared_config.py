"""A node with a shared configuration turns `cluster.recover` on."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from tests.harness.sites.shared_config_nodes import SharedConfigNode, find_warnings


def test_status_does_not_advise_moving_the_block_that_recover_needs(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    site = SharedConfigNode(tmp_path / "site")
    backup = site.back_up_to("near", continuous={})["backup"]
    with site.open() as plane:
        plane.shared_config.share({"backup": backup})
    site.write(
        cluster=site.blocks["cluster"] | {"recover": True}, backup=site.blocks["backup"] | backup
    )
    with site.open() as plane:
        assert find_warnings(plane) == []

        # The operator still learns that a shared setting has no effect.
        file = tmp_path / "shared.yaml"
        file.write_text(yaml.safe_dump({"backup": backup | {"retention_days": 90}}))
        assert site.run("config", "share", file) == 0
        assert "drops its backup.retention_days" in capfd.readouterr().err
