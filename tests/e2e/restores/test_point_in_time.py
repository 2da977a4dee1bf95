"""Point-in-time recovery of a real node through the CLI."""

from __future__ import annotations

import json
from pathlib import Path

from heroctl_core.backup.naming.names import parse_segment_name
from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster


def test_mistake_is_undone_and_lost_machine_is_rebuilt(tmp_path: Path) -> None:
    """Restore one object and the whole state online, then rebuild from the destination."""
    near = tmp_path / "near"
    near.mkdir()
    blocks = {
        "backup": {
            "enabled": True,
            "schedule": "0 0 29 2 *",  # No daily run starts in the middle of the test.
            "storage": {"type": "local", "name": "near", "path": str(near)},
            "continuous": {"every_s": 10},
        }
    }

    def is_stored(revision: int) -> bool:
        found = (parse_segment_name(path.name) for path in (near / "changes").glob("*"))
        return any(says.revision >= revision for says in found if says)

    with ForkedCluster(tmp_path / "nodes", size=1, blocks=blocks) as cluster:
        [node] = cluster.nodes.values()
        here = {"HEROCTL_CONFIG": str(node.config_file)}

        def run(*words: object) -> str:
            done = heroctl(*words, **here)
            assert done.returncode == 0, done.stderr
            return done.stdout

        cluster.start(bootstrap=True)
        cluster.wait_ready()
        cluster.wait(lambda: [*near.glob("*.tar.gz")], "there is a first snapshot")
        with node.client() as client:
            for name in ("web", "shop"):
                client.request("PUT", f"/v1/jobs/{name}", body={"spec": {"image": name}})
            client.request("PUT", "/v1/secrets/db", body={"value": "s3cret"})
            mistake = int(client.request("DELETE", "/v1/jobs/web").body["revision"])
            client.request("DELETE", "/v1/jobs/shop")
        cluster.wait(lambda: is_stored(mistake + 1), "the changes are stored")
        moment = ("--before", mistake)

        assert "job web" in run("snapshot", "diff", *moment, "live")
        run("snapshot", "restore-object", *moment, "job/web")
        run("job", "get", "web")
        assert heroctl("job", "get", "shop", **here).returncode == 6
        confirmed = ("--yes", "--confirm-cluster", cluster.name)
        output = json.loads(
            run("snapshot", "restore", *moment, "--online", *confirmed, "-o", "json")
        )
        assert output["made_of"]["revision"] == mistake - 1
        run("job", "get", "shop")

        cluster.wait(lambda: len([*near.glob("*.tar.gz")]) > 1, "there is a snapshot of it")
        with node.client() as client:
            client.request("PUT", "/v1/jobs/last", body={"spec": {}})
        cluster.stop()
        cluster.destroy(node.name)
        assert "no gaps" in run("snapshot", "restore", "--latest", "--dry-run")
        run("snapshot", "restore", "--latest", *confirmed)
        cluster.start()
        cluster.wait_ready()
        for name in ("web", "shop", "last"):
            run("job", "get", name)
        assert "s3cret" in run("secret", "get", "db")
