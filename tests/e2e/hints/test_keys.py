"""Follow the advice when a key change is out of order, or a certificate is unusable."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from heroctl_cli.commands.key_finish import _WAITS
from heroctl_core import Client
from heroctl_core.crypto.pki import NODE_DAYS, create_ca, issue_certificate
from tests.harness.operators.operated_site import CLUSTER, HOUR_S, OperatedSite, SiteMachine

FINISH = ("key", "finish")
RESTART = "restart the node"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[OperatedSite]:
    with closing(OperatedSite(tmp_path)) as created:
        yield created


@pytest.fixture
def node(site: OperatedSite) -> SiteMachine:
    return site.create_cluster()


@pytest.fixture
def old_kit(site: OperatedSite, node: SiteMachine) -> Path:
    """Put a new kit in the vault, and return the one that it replaces."""
    old = site.kit.rename(site.directory / "old.kit")
    node.must("key", "change", site.kit)
    return old


@pytest.fixture
def changing(site: OperatedSite, node: SiteMachine, old_kit: Path) -> SiteMachine:
    """Return a node that runs with the new kit, but still uses the old key."""
    node.must("key", "install", site.kit)
    node.restart()
    return node


def test_unfinished_key_change(changing: SiteMachine) -> None:
    with changing.operate() as operator:
        operator.resolve_warning("is unfinished")


@pytest.mark.usefixtures("old_kit")
def test_finish_before_the_installation(site: OperatedSite, node: SiteMachine) -> None:
    with node.operate({RESTART: node.restart}) as operator:
        operator.resolve_refusal("the newest key of this node", *FINISH, site.kit)


@pytest.mark.long
def test_finish_with_the_old_kit(site: OperatedSite, changing: SiteMachine, old_kit: Path) -> None:
    with changing.operate({"give the new kit": lambda: [*FINISH, site.kit]}) as operator:
        operator.resolve_refusal("already has the newer key", *FINISH, old_kit)


@pytest.mark.long
def test_finish_with_a_part_of_the_kit(site: OperatedSite, changing: SiteMachine) -> None:
    site.kit.write_text(site.kit.read_text().splitlines()[-1])
    part = site.kit.rename(site.directory / "part")
    with changing.operate() as operator:
        operator.resolve_refusal("lacks the earlier key", *FINISH, part)


@pytest.mark.long
def test_finish_with_a_stored_token(site: OperatedSite, changing: SiteMachine) -> None:
    changing.must("acl", "bootstrap")
    waits = _WAITS | {"clients": (0.0, *_WAITS["clients"][1:])}
    site.constants["heroctl_cli.commands.key_finish._WAITS"] = waits
    with changing.operate(situation="only stored") as operator:
        operator.resolve_refusal("trusted the new CA: operator", *FINISH, site.kit)


@pytest.mark.long
def test_member_without_the_new_kit(site: OperatedSite, node: SiteMachine, old_kit: Path) -> None:
    other = site.add_machine()
    other.join(node)
    with node.operate({RESTART: node.restart}) as operator:
        operator.resolve_warning("which this node lacks")


@pytest.mark.long
def test_start_with_the_retired_key(
    site: OperatedSite, changing: SiteMachine, old_kit: Path
) -> None:
    changing.must(*FINISH, site.kit)
    changing.stop()
    shutil.copy(old_kit, changing.key_file)
    with changing.operate() as operator:
        operator.resolve_refusal("has the retired key", "server")


@pytest.mark.long
def test_join_with_the_retired_key(
    site: OperatedSite, changing: SiteMachine, old_kit: Path
) -> None:
    changing.must(*FINISH, site.kit)
    join = ["join", changing.address]
    with site.add_machine().operate({"use the cluster's recovery kit": lambda: join}) as operator:
        operator.resolve_refusal("but this is key", *join, "--key-file", old_kit)


class Certificate:
    """A node's explicit certificate, from a CA in the directory where the operator works."""

    def __init__(self, node: SiteMachine, valid_hours: int) -> None:
        self._node = node
        self._ca = node.site.directory
        self._name = node.get("/v1/status")["node"]
        self.file = node.directory / "node.crt"
        self.key_file = node.directory / "node.key"
        self.steps = {"make them readable": self._install_newest}
        issued_at = datetime.now(UTC) + timedelta(days=-NODE_DAYS, hours=valid_hours)
        ca_file = create_ca(self._ca, CLUSTER).cert_file
        issue_certificate(self._ca, self._name, addresses=["127.0.0.1"], now=issued_at)
        node.stop()
        self._install_newest()
        files = {"ca_file": ca_file, "cert_file": self.file, "key_file": self.key_file}
        node.edit_config(tls={key: str(path) for key, path in files.items()})

    def _install_newest(self) -> None:
        issued = max(self._ca.rglob(f"{self._name}.crt"), key=lambda path: path.stat().st_mtime_ns)
        self._install(issued)

    def _install(self, issued: Path) -> None:
        shutil.copy(issued.with_suffix(".key"), self.key_file)
        shutil.copy(issued, self.file)

    def swap_for_another_nodes(self) -> None:
        self._install(issue_certificate(self._ca, "other").cert_file)

    def check_clients_can_connect(self) -> None:
        token = self._node.must("acl", "bootstrap").strip()
        address = f"https://{self._node.api_address}"
        with Client(address, token=token, ca_file=self._ca / "ca.crt") as client:
            assert client.settings.list()


@pytest.mark.long
def test_expiring_certificate(node: SiteMachine) -> None:
    certificate = Certificate(node, valid_hours=24)
    node.start()
    with node.operate(certificate.steps) as operator:
        operator.resolve_alert("certificate_expires")
        certificate.check_clients_can_connect()


@pytest.mark.long
def test_certificate_that_expires_while_the_node_runs(node: SiteMachine) -> None:
    certificate = Certificate(node, valid_hours=1)
    node.start()
    node.skip_time(2 * HOUR_S)
    with node.operate(certificate.steps) as operator:
        operator.resolve_alert("certificate_expired")
        certificate.check_clients_can_connect()


def test_start_with_an_expired_certificate(node: SiteMachine) -> None:
    certificate = Certificate(node, valid_hours=-1)
    with node.operate(certificate.steps, HOST="127.0.0.1", DIR="new") as operator:
        operator.resolve_refusal("has expired", "server")
        certificate.check_clients_can_connect()


@pytest.mark.long
@pytest.mark.parametrize(
    ("damage", "refusal"),
    [
        (lambda certificate: certificate.file.unlink(), "no such file"),
        (lambda certificate: certificate.key_file.write_text("damaged"), "tls.key_file"),
        (Certificate.swap_for_another_nodes, "is for node other"),
    ],
    ids=["missing", "damaged", "other"],
)
def test_start_with_an_unusable_certificate(
    node: SiteMachine, damage: Callable[[Certificate], object], refusal: str
) -> None:
    certificate = Certificate(node, valid_hours=24)
    damage(certificate)
    with node.operate(certificate.steps, HOST="127.0.0.1", DIR="new") as operator:
        operator.resolve_refusal(refusal, "server")
        certificate.check_clients_can_connect()
