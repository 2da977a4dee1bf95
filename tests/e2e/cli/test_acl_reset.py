"""`heroctl acl reset` on the machine of a node, with its server running and stopped."""

from __future__ import annotations

from pathlib import Path

from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster


def test_acl_reset_revokes_all_tokens_only_on_the_local_machine(tmp_path: Path) -> None:
    with ForkedCluster(tmp_path / "lone", size=1) as cluster:
        node = cluster.nodes["node-1"]
        here = {"HEROCTL_CONFIG": str(node.config_file)}

        def is_accepted(token: str) -> bool:
            done = heroctl("job", "list", "--addr", node.api, HEROCTL_TOKEN=token)
            assert done.returncode in (0, 5), done.stderr
            return done.returncode == 0

        cluster.start(bootstrap=True)
        cluster.wait_ready()
        tokens = [heroctl("acl", "bootstrap", **here).stdout.strip()]
        denied = heroctl("acl", "reset", "--yes", "--addr", node.api, HEROCTL_TOKEN=tokens[0])
        assert denied.returncode == 5 and "on the node's own machine" in denied.stderr
        tokens.append(heroctl("acl", "reset", "--yes", **here).stdout.strip())
        assert [is_accepted(token) for token in tokens] == [False, True]
        cluster.stop("node-1")
        done = heroctl("acl", "reset", "--yes", **here)
        assert "temporarily starting the node" in done.stderr
        tokens.append(done.stdout.strip())
        cluster.start("node-1")
        cluster.wait_ready()
        assert [is_accepted(token) for token in tokens] == [False, False, True]
