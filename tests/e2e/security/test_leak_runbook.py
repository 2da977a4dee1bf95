"""After the runbook for a leak, the old kit and tokens stay locked out, also after each restore."""

from __future__ import annotations

import re
import shlex
import shutil
import time
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core.base.clock import rfc3339
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.errors import WrongKey
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.snapshot.change_segment import decode_segment
from tests.harness.operators.leak_runbook import EmbeddedNodes, Pods, Servers, find_token
from tests.harness.operators.operated_site import OperatedSite
from tests.harness.polling import wait

ADMINISTRATOR = re.compile(r"no administrator token remains; .*: heroctl (.*)")


class Leak:
    """What a former colleague has kept: the kit, two tokens and a machine that is ready to join."""

    def __init__(self, cluster: Servers) -> None:
        self.cluster = cluster
        self.site = cluster.site
        self.kit = cluster.site.kit
        with cluster.first.connect() as client:
            client.secrets.put("password", b"old")
            client.acl.policies.put("read", [{"resource": "*", "name": "*", "actions": ["list"]}])
            bob = client.acl.tokens.put("bob", ["read"]).text
        self.tokens = {"operator": cluster.token, "bob": bob}
        self.machine = self.site.add_machine()
        self.machine.must("join", cluster.first.address)
        self.earlier_backups: set[Path] = set()

    def list_backups(self) -> set[Path]:
        return {*self.site.store.glob("*.tar.gz"), *self.site.store.rglob("*.piece")}

    def check_is_locked_out(self) -> None:
        for node in self.cluster.nodes:
            # This client trusts only the new CA. Once it is accepted, the node has caught up.
            wait(lambda node=node: self.cluster.accepts(self.cluster.token, node))
            assert not any(self.cluster.accepts(token, node) for token in self.tokens.values())
        join = ("join", self.cluster.first.address, "--key-file", self.kit)
        for result in (self.site.add_machine().run(*join), self.machine.run("server")):
            assert result.returncode == WrongKey.exit_code, result.stderr
        new_backups = self.list_backups() - self.earlier_backups
        assert new_backups
        for path in new_backups:
            assert opens(self.site.kit, path) and not opens(self.kit, path), path

    def restore(self, *command: object) -> None:
        """Restore a state that has the leaked tokens, and run the command that this prints."""
        cluster = self.cluster
        node = self.cluster.first
        plan = node.must(*command, "--dry-run")
        result = node.must(*command, "--yes", "--confirm-cluster", cluster.name)
        print(result)
        assert all("bob (deleted), operator (replaced)" in text for text in (plan, result))
        cluster.start()
        tokens = (*self.tokens.values(), cluster.token)
        [command_line] = ADMINISTRATOR.findall(result)
        wait(lambda: node.get("/v1/status")["is_ready"], every_s=0.1)
        assert not any(cluster.accepts(token, node) for token in tokens)
        cluster.token = find_token(node.must(*shlex.split(command_line)))
        wait(lambda: node.get("/v1/status")["fencing"] == "serving", every_s=0.1)


def opens(kit: Path, backup: Path) -> bool:
    keys = [load_key_file(kit)]
    try:
        if backup.suffix == ".piece":
            decode_segment(backup.read_bytes(), keys)
        else:
            open_archive(backup, keys).close()
    except WrongKey:
        return False
    return True


@pytest.mark.long
@pytest.mark.parametrize("deployment", [Servers, EmbeddedNodes, Pods])
def test_old_kit_and_tokens_stay_locked_out(tmp_path: Path, deployment: type[Servers]) -> None:
    with closing(OperatedSite(tmp_path)) as site:
        cluster = deployment(site)
        leak = Leak(cluster)
        cluster.first.wait_for_snapshot()
        cluster.back_up()
        archive = Path(shutil.copy(site.list_snapshots()[-1], tmp_path))
        assert opens(leak.kit, archive)
        leak_s = int(time.time()) + 1
        wait(lambda: time.time() > leak_s + 1)  # --at has a resolution of one second.
        at_leak = ("--at", rfc3339(leak_s * 1000))

        cluster.change_key()
        leak.earlier_backups = leak.list_backups()
        cluster.replace_tokens()
        leak.check_is_locked_out()

        leak.restore("snapshot", "restore", *at_leak, "--online")
        cluster.back_up()
        leak.check_is_locked_out()

        for node in cluster.nodes:
            node.stop()
        leak.restore("snapshot", "restore", archive)
        cluster.back_up()
        leak.check_is_locked_out()

        cluster.replace_machines()
        leak.restore("recover", site.store, *at_leak, "--others-destroyed")
        if deployment is not Servers:  # Only the backups of `init` clusters have these settings.
            cluster.first.share_backups()
        cluster.first.wait_for_snapshot()
        leak.check_is_locked_out()
