"""The life of a cluster's machines, from the installer to a recovery, with systemd and sudo.

After each step, a new write reaches the bucket or the status names the cause.

To debug a failure, read `transcript.txt` in the test's temporary directory. With `-n 0 --pdb` the
machines keep running, and `site.type(site.nodes[0], "sudo heroctl status")` runs a command.

The machines are namespaces of one kernel, so the power cut loses no unsynced writes.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.harness.machines.machine import Machine
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.sites.life_site import (
    BUCKET,
    BUCKET_CA,
    POLL_S,
    SECOND_BUCKET,
    WAIT_S,
    LifeSite,
    open_life_site,
)

MANUAL = ROOT / "docs/how-to"
KIT = "recovery-kit.txt"
BACKUP_DIRECTORY = "/mnt/backups/heroctl"
MOUNT = "sudo mount --bind /share /mnt/backups"
ADDRESS_DELAY_S = 60
EMPTY_CLUSTER_S = 20  # Empty nodes that may form a cluster do so within five seconds.

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[LifeSite]:
    with open_life_site(tmp_path) as opened:
        yield opened


def test_life_of_a_machine(site: LifeSite) -> None:
    for step in (
        install_reboot_and_set_up,
        add_alerts_and_destinations,
        cut_the_power,
        fill_the_leaders_disk,
        delete_the_data_directories,
        recover_on_new_machines,
    ):
        site.log(f"==== {step.__name__}")
        step(site)


def install_reboot_and_set_up(site: LifeSite) -> None:
    site.install()
    site.boot_new_machines()
    first = site.nodes[0]
    site.type(
        first,
        f"sudo heroctl init --cluster prod --address {site.ips[first]} --start "
        f"--backup s3://{BUCKET}/prod/ --endpoint {site.minio.server.endpoint_url} "
        f"--s3-ca-file {BUCKET_CA}",
    )
    site.kit = first.must(f"sudo cat /etc/heroctl/{KIT}")
    site.save_file(first, KIT, site.kit)
    site.type(first, f"sudo rm /etc/heroctl/{KIT}; sudo heroctl key confirm {KIT}")
    join_the_others(site)
    wait_until_healthy(site)
    site.wait_until_stored(site.write(site.nodes[2], "after-setup"))


def add_alerts_and_destinations(site: LifeSite) -> None:
    first = site.nodes[0]
    prepare_backup_directory(site)
    for machine in site.nodes:
        write_secrets_as_root(site, machine, "/etc/heroctl")
    wait_until_healthy(site)

    shared = yaml.safe_load(first.must("sudo heroctl config show --shared"))
    site.save_file(first, "backup.yaml", yaml.safe_dump(extend_shared_config(site, shared)))
    share = "sudo -E heroctl config share backup.yaml"
    assert "sudo chown heroctl /etc/heroctl/s3.id" in first.run(share).stderr
    install_secrets(site, first)
    assert "chown" in site.type(first, share)  # The other nodes cannot read their files yet.
    status = site.wait_for_status(first, lambda status: "chat.url" in str(status["warnings"]))
    assert "chown" in status
    site.wait_until_stored(site.write(first, "with-unreadable-files"))

    install_secrets(site, *site.nodes[1:])
    site.type(first, "sudo heroctl key kit new-kit.txt")
    site.kit = first.must("sudo cat new-kit.txt")
    check_everything_works(site, "with-three-destinations")


def cut_the_power(site: LifeSite) -> None:
    site.cut_power()
    for machine in site.nodes:
        machine.power_on()
    for machine in site.nodes:
        site.wait_for_unit(machine, "StatusText", site.ips[machine])
    check_stays_true(
        lambda: all(site.read_unit(each, "ActiveState") == "activating" for each in site.nodes),
        ADDRESS_DELAY_S,
    )
    for machine in site.nodes:
        site.connect(machine)

    site.wait_for_status(site.nodes[0], lambda status: status["is_ready"])
    site.wait_until_stored(site.write(site.nodes[0], "without-the-mount"))
    site.wait_for_status(site.find_leader(), lambda status: BACKUP_DIRECTORY in str(status))
    site.type_on_all(MOUNT)
    check_everything_works(site, "after-the-power-cut")


def fill_the_leaders_disk(site: LifeSite) -> None:
    leader = site.find_leader()
    name = site.read_status(leader)["node"]
    other = next(machine for machine in site.nodes if machine is not leader)
    assert "No space left" in leader.run("cat /dev/zero > application.log").stderr
    site.wait_until_stored(site.write(other, "with-a-full-disk"))
    site.wait_for_status(leader, lambda status: "disk_nearly_full" in str(status["alerts"]))
    assert site.read_status(other)["leader"] != name

    site.type(leader, "rm application.log")
    check_everything_works(site, "after-the-full-disk")


def delete_the_data_directories(site: LifeSite) -> None:
    # A node that restarted before the others lost their data would copy it from them.
    site.type_on_all("sudo systemctl kill --signal STOP heroctl-server")
    site.type_on_all("sudo rm -r /var/lib/heroctl")
    stored = site.list_backups()
    site.type_on_all("sudo systemctl kill --signal CONT heroctl-server")
    for machine in site.nodes:
        site.wait_for_unit(machine, "NRestarts", "1")
        status = site.wait_for_status(machine, lambda status: not status["is_ready"])
        assert "heroctl recover" in status

    def has_no_cluster() -> bool:
        return not any(each.locate("/var/lib/heroctl/CURRENT").exists() for each in site.nodes)

    check_stays_true(has_no_cluster, EMPTY_CLUSTER_S)
    assert site.nodes[0].run("sudo heroctl setting put refused 1").returncode != 0
    assert {each.cluster_id for each in site.list_backups()} == {stored[0].cluster_id}


def recover_on_new_machines(site: LifeSite) -> None:
    site.cut_power()
    site.replace_bucket_key()
    site.boot_new_machines()
    first = site.nodes[0]
    site.save_file(first, KIT, site.kit)
    command = re.findall(rf"heroctl recover s3://{BUCKET}/.*", site.kit)[0].replace("KIT", KIT)
    # The backup directory was lost with the site.
    site.type(first, f"sudo {command} --keep-s3-credentials --allow-older --start")
    join_the_others(site)
    settings = first.must("sudo heroctl setting list")
    assert [name for name in site.written if name not in settings] == []
    site.wait_until_stored(site.write(first, "with-the-new-key"))
    site.wait_for_status(first, lambda status: "chat.url" in str(status["warnings"]))

    install_secrets(site, *site.nodes)
    prepare_backup_directory(site)
    check_everything_works(site, "after-the-recovery")


def join_the_others(site: LifeSite) -> None:
    first, *others = site.nodes
    for machine in others:
        site.save_file(machine, KIT, site.kit)
        site.type(machine, f"sudo heroctl join {site.ips[first]} --key-file {KIT} --start")


def prepare_backup_directory(site: LifeSite) -> None:
    """Mount the file server until the next boot, and let the service write to it."""
    (override,) = re.findall(r"(?s)```ini\n(.*?)```", (MANUAL / "install.md").read_text())
    assert BACKUP_DIRECTORY in override
    for machine in site.nodes:
        site.save_file(machine, "override.conf", override)
        site.type(machine, f"sudo mkdir -p /mnt/backups; {MOUNT}")
        site.type(machine, "sudo SYSTEMD_EDITOR='cp override.conf' systemctl edit heroctl-server")
        site.type(machine, f"sudo install -d -o heroctl -g heroctl {BACKUP_DIRECTORY}")
        site.type(machine, "sudo systemctl restart heroctl-server")


def write_secrets_as_root(site: LifeSite, machine: Machine, directory: str) -> None:
    """Write the secret files with mode 600."""
    secrets = {
        "chat.url": site.chat.url,
        "s3.id": site.minio.server.access_key_id,
        "s3.secret": site.minio.server.secret_access_key,
    }
    for name, value in secrets.items():
        site.type(machine, f"sudo sh -c 'umask 077; echo {value} > {directory}/{name}'")


def install_secrets(site: LifeSite, *machines: Machine) -> None:
    """Put root's secret files in place with the manual's command."""
    (command,) = re.findall(r"\$ (sudo install .*s3\.id.*)", (MANUAL / "install.md").read_text())
    for machine in machines:
        write_secrets_as_root(site, machine, ".")
        site.type(machine, command.replace("s3.id", "chat.url s3.id"))


def extend_shared_config(site: LifeSite, shared: Any) -> Any:
    """Add a chat channel, a second bucket and a directory, and shorten the backup interval."""
    server = site.minio.server
    backup = shared["backup"]
    (bucket,) = backup["storage"]
    bucket["access_key_id"] = server.access_key_id
    bucket["secret_access_key"] = server.secret_access_key
    far = {
        "name": "far",
        "type": "s3",
        "bucket": SECOND_BUCKET,
        "endpoint_url": server.endpoint_url,
        "ca_file": BUCKET_CA,
        "access_key_id_file": "/etc/heroctl/s3.id",
        "secret_access_key_file": "/etc/heroctl/s3.secret",
    }
    backup["storage"] = [bucket, far, {"name": "nas", "type": "local", "path": BACKUP_DIRECTORY}]
    backup["continuous"] = {"every_s": 5}
    shared["alerts"] = [{"type": "slack", "name": "chat", "url_file": "/etc/heroctl/chat.url"}]
    return shared


def check_everything_works(site: LifeSite, setting: str) -> None:
    """Check that a new write reaches every destination, and that each node can send alerts."""
    site.wait_for_status(site.nodes[0], lambda status: status["is_ready"])
    revision = site.write(site.nodes[0], setting)
    site.wait_until_stored(revision)
    site.wait_until_stored(revision, SECOND_BUCKET)
    wait(lambda: site.nodes[0].run("sudo heroctl backup flush").returncode == 0, WAIT_S, POLL_S)
    for machine in site.nodes:
        count = len(site.chat.bodies)
        site.type(machine, "sudo heroctl alert test")
        assert len(site.chat.bodies) > count
    wait_until_healthy(site)


def wait_until_healthy(site: LifeSite) -> None:
    """Wait until each node sees three voters, and shows no warning or unexpected alert."""

    def is_healthy(status: Any) -> bool:
        alerts = [alert for alert in status["alerts"] if alert["name"] != "member_joined"]
        voters = [member["voter"] and member["is_connected"] for member in status["members"]]
        is_serving = (status["mode"], status["fencing"]) == ("NORMAL", "serving")
        return voters == [True] * 3 and is_serving and not alerts and not status["warnings"]

    for machine in site.nodes:
        site.wait_for_status(machine, is_healthy)


def check_stays_true(condition: Callable[[], bool], duration_s: float) -> None:
    end_s = time.monotonic() + duration_s

    def has_ended() -> bool:
        assert condition()
        return time.monotonic() > end_s

    wait(has_ended, duration_s + WAIT_S, POLL_S)
