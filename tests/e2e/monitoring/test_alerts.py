"""Alert delivery from a real server."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

from tests.harness.forked import ForkedCluster
from tests.harness.polling import wait
from tests.harness.servers.webhook_receiver import run_webhook_receiver


def test_channel_added_by_reload_receives_alerts(tmp_path: Path) -> None:
    """Status and metrics show the alert too, and the channel's URL is never logged."""
    with ForkedCluster(tmp_path, size=1) as cluster, run_webhook_receiver() as taken:
        node = cluster.nodes["node-1"]
        config = node.read_config()
        config["secrets"] = {"key_file": config.pop("backup")["encryption_key_file"]}
        node.write_config(config)
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        config["alerts"] = [{"type": "webhook", "name": "chat", "url": taken.url}]
        config["backup"] = {"enabled": True}  # without a key
        node.write_config(config)
        assert node.process is not None
        node.process.send_signal(signal.SIGHUP)
        wait(lambda: "was reloaded: " in node.log_file.read_text())

        command = [
            sys.executable,
            "-m",
            "heroctl_cli",
            "alert",
            "test",
            "--addr",
            f"unix:{node.socket}",
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert (done.returncode, done.stdout) == (0, "CHANNEL  RESULT\nchat     ok\n"), done.stderr
        assert "test" in [alert["event"] for output in taken.payloads for alert in output["alerts"]]
        wait(lambda: "key_missing" in [a["name"] for t in taken.payloads for a in t["alerts"]])
        assert "key_missing" in [alert["name"] for alert in cluster.status("node-1")["alerts"]]
        with node.client() as client:
            assert (
                'heroctl_alerts{name="key_missing",severity="critical"} 1'
                in client.get("/metrics").body
            )
        result = node.log_file.read_text()
        assert "key_missing: no cluster key is configured" in result and "s3cret" not in result
