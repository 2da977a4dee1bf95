"""`heroctl init`, `join`, `recover` and `key kit`, with real nodes and a real S3 server."""

from __future__ import annotations

import itertools
import json
import math
import os
import shutil
import signal
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from heroctl_cli.local.this_machine import resolve_local_machine
from heroctl_cli.main import run
from heroctl_cli.setup.keys import read_backup_key
from heroctl_core import ControlPlane, outline
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.config.destinations import format_destination, parse_destination
from heroctl_core.config.model import Config, Storage
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.errors import NoKey
from heroctl_core.node.offline.state import DataDirStage, classify_data_dir
from heroctl_core.raft.network import probe
from tests.harness.cli.results import Cli
from tests.harness.injectors.crashes import Killed
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.servers.s3_server import S3Server, s3_server
from tests.harness.sites.empty_site import EmptySite, Machine, find_loopback_addresses

CONFIRM = ("--yes", "--confirm-cluster", "prod")


@dataclass(frozen=True)
class Origin:
    """The first node of a cluster named prod, with two jobs in its backups."""

    machine: Machine
    backups: Path

    def build_recover_command(self, machine: Machine, *more: object) -> list[str]:
        key = ("--key-file", self.machine.kit_file)
        return build_command(machine, "recover", self.backups, *key, *CONFIRM, *more)

    def build_join_command(self, machine: Machine, *more: object) -> list[str]:
        key = ("--key-file", self.machine.kit_file)
        return build_command(machine, "join", self.machine.raft, *key, *more)


def build_command(machine: Machine, name: str, *words: object) -> list[str]:
    own = ("--config", machine.config_file, "--address", machine.raft)
    return [str(word) for word in (name, *own, *words)]


def build_init_command(machine: Machine, *more: object) -> list[str]:
    return build_command(machine, "init", "--cluster", "prod", *more)


def create_machine(directory: Path, name: str = "node") -> Machine:
    return EmptySite(directory, find_loopback_addresses(name)).machines[0]


def read_config(machine: Machine) -> Config:
    config = resolve_local_machine(None, config_file=machine.config_file).config
    assert config is not None
    return config


def read_files(directory: Path) -> dict[Path, bytes]:
    paths = [path for path in directory.rglob("*") if path.is_file() and path.name != "lock"]
    return {path: path.read_bytes() for path in paths}


def create_origin(directory: Path) -> Origin:
    """Set up, back up and stop a cluster."""
    origin = Origin(create_machine(directory, "old"), directory / "backups")
    origin.backups.mkdir()
    assert run(build_init_command(origin.machine, "--backup", origin.backups)) == 0
    with ControlPlane.open(origin.machine.config_file, socket=True) as plane:
        plane.serve()
        plane.acl.bootstrap()
        plane.jobs.put("web", {"replicas": 2})
        plane.jobs.put("worker", {"run_by": "heroctl", "command": ["true"]})
        wait(lambda: list(origin.backups.glob("*.tar.gz")))
        assert run(["backup", "run", "--addr", f"unix:{origin.machine.socket}"]) == 0
    return origin


@pytest.fixture(scope="module")
def lost(tmp_path_factory: pytest.TempPathFactory) -> Origin:
    """Return a cluster that is not running."""
    return create_origin(tmp_path_factory.mktemp("lost"))


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return create_machine(tmp_path)


@pytest.fixture
def bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Server]:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as server:
        yield server


def list_bucket_options(bucket: S3Server) -> list[object]:
    return ["--endpoint", bucket.endpoint_url, "--s3-ca-file", bucket.ca_file]


def write_credentials(path: Path, key_id: str, secret: str) -> Path:
    text = f"[default]\naws_access_key_id = {key_id}\nexport AWS_SECRET_ACCESS_KEY='{secret}'\n"
    write_atomic(path, text.encode())
    return path


def run_until_step(command: list[str], step: int) -> None:
    """Run `command`, and kill this process before it publishes a file for the `step`-th time."""
    steps = itertools.count()

    def call_or_die(call: Callable[..., object], *args: object, **more: object) -> object:
        if next(steps) == step:
            os.kill(os.getpid(), signal.SIGKILL)
        return call(*args, **more)

    for name in ("rename", "replace", "link"):
        setattr(os, name, partial(call_or_die, getattr(os, name)))
    assert run(command) == 0


def iter_killed_attempts(killed: Killed, machine: Machine, command: list[str]) -> Iterator[None]:
    """Kill `command` on an empty machine at each of its steps in turn, and yield after each."""
    for step in itertools.count():
        shutil.rmtree(machine.directory)
        if not killed(partial(run_until_step, command, step)):
            assert step >= 4
            return
        yield


@pytest.mark.process
def test_init_stores_bucket_credentials_only_sealed(
    cli: Cli, machine: Machine, bucket: S3Server, tmp_path: Path
) -> None:
    file = write_credentials(tmp_path / "s3.env", bucket.access_key_id, bucket.secret_access_key)
    options = ("--backup", f"s3://{bucket.bucket}/prod", "--s3-credentials", file)
    done = cli(*build_init_command(machine, *options, *list_bucket_options(bucket)))
    assert done.code == 0, done.err
    backup = read_config(machine).backup
    assert backup.enabled and backup.continuous is not None
    assert backup.test_restore.enabled and backup.test_restore.schedule == "0 4 1 * *"
    assert backup.storage[0].secret_access_key == bucket.storage().secret_access_key
    key = (machine.directory / "backup.key").read_text().strip()
    for secret in (key, bucket.secret_access_key):
        assert secret not in done.out + done.err
    secret_bytes = bucket.secret_access_key.encode()
    assert not [
        path for path, data in read_files(machine.directory).items() if secret_bytes in data
    ]
    kit = machine.kit_file.read_text()
    assert f"recover s3://{bucket.bucket}/prod/ --endpoint {bucket.endpoint_url} " in kit
    assert kit.endswith(f"\n{key}\n") and stat.S_IMODE(machine.kit_file.stat().st_mode) == 0o600


@pytest.mark.process
def test_init_tests_only_the_credentials_that_the_server_will_have(
    cli: Cli, machine: Machine, bucket: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    good = write_credentials(tmp_path / "good.env", bucket.access_key_id, bucket.secret_access_key)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(good))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", bucket.access_key_id)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", bucket.secret_access_key)
    wrong = write_credentials(tmp_path / "wrong.env", bucket.access_key_id, "wrong-secret")
    options = ("--backup", f"s3://{bucket.bucket}/", *list_bucket_options(bucket))
    for credentials, code in ((["--s3-role"], 10), (["--s3-credentials", wrong], 10), ([], 2)):
        done = cli(*build_init_command(machine, *options, *credentials))
        assert done.code == code and "wrong-secret" not in done.err, done.err
    assert read_files(machine.directory) == {}


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["--cluster", "no spaces"], 2, "is not a valid name"),
        (["--address", "127.0.0.1:port"], 2, "is not a valid address"),
        (["--address", "https://127.0.0.1:2"], 2, "'https://127.0.0.1:2' is not a valid address"),
        (["--address", "127.0.0.1:1"], 2, "the API needs the port below it"),
        (["--advertise", "--if-needed"], 2, "is an option, not an address"),
        (["--config", "backup.key"], 2, "must end in .yaml"),
        (["--config", "directory/"], 2, "must end in .yaml"),
        (["--config", "key/server.yaml"], 1, "not a directory"),
        (["--config", "${HOME}/server.yaml"], 2, "cannot be written in server.yaml"),
        (["--config", "\udcff/server.yaml"], 2, "cannot be written in server.yaml"),
        (["--kit", "node/data"], 2, "in use"),
        (["--kit", "node/../node/server.yaml"], 2, "in use"),
        (["--backup", "ftp://host/path"], 2, "is not a backup destination"),
        (["--backup", "s3://id:hunter2@bucket/"], 2, "is not a backup destination"),
        (["--backup", "s3://bucket/", "--endpoint", "nowhere"], 2, "endpoint_url"),
        (["--backup", "s3://bucket/", "--s3-credentials", "key"], 2, "exactly one access key"),
        (["--backup", "missing"], 10, "does not exist"),
        (["--region", "us-east-2"], 2, "need an s3:// destination"),
        (["--kit", "key"], 2, "in use"),
        (["--kit", "missing/kit.txt"], 2, "does not exist"),
        (["--key-file", "missing.key"], 8, "no such file"),
        (["--start"], 2, "needs the systemd service"),
    ],
)
def test_init_with_bad_input_writes_nothing(
    cli: Cli,
    machine: Machine,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    words: list[str],
    code: int,
    message: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    write_atomic(tmp_path / "key", b"hunter2")
    done = cli(*build_init_command(machine, *words))
    assert done.code == code and message in done.err and "hunter2" not in done.err, done.err
    assert read_files(tmp_path) == {tmp_path / "key": b"hunter2"}


def test_init_checks_that_the_kit_can_be_written(
    cli: Cli, machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (vault := tmp_path / "vault").mkdir()
    access = os.access  # Root can write to any directory, so its mode would have no effect.
    monkeypatch.setattr(os, "access", lambda path, mode: path != vault and access(path, mode))
    done = cli(*build_init_command(machine, "--kit", vault / "kit.txt"))
    assert done.code == 1 and f"cannot write to {vault}: permission denied" in done.err
    assert read_files(tmp_path) == {}


@pytest.mark.parametrize("secret", ["hunter2\u200b", "\u201chunter2\u201d"])
def test_credentials_with_pasted_characters_are_refused(
    cli: Cli, machine: Machine, tmp_path: Path, secret: str
) -> None:
    file = write_credentials(tmp_path / "s3.env", "AKIAEXAMPLE", secret)
    options = ("--s3-credentials", file, "--endpoint", f"https://{machine.api}")
    done = cli(*build_init_command(machine, "--backup", "s3://bucket/", *options))
    assert done.code == 2 and "invisible characters" in done.err and "hunter2" not in done.err


@pytest.mark.process
def test_init_refuses_a_destination_with_backups_of_its_name(
    cli: Cli, machine: Machine, lost: Origin
) -> None:
    done = cli(*build_init_command(machine, "--backup", lost.backups))
    assert done.code == 9 and "heroctl recover" in done.err
    assert read_files(machine.directory) == {}


def test_only_the_sample_configuration_is_replaced(cli: Cli, machine: Machine) -> None:
    sample = (ROOT / "examples/deploy/server.yaml").read_text()
    machine.config_file.write_text(sample + "log: {level: debug}\n")
    assert cli(*build_init_command(machine)).code == 9
    machine.config_file.write_text(sample)
    assert cli(*build_init_command(machine)).code == 0
    machine.config_file.write_text(machine.config_file.read_text() + "# edited\n")
    before = read_files(machine.directory)
    done = cli(*build_init_command(machine))
    assert done.code == 9 and "has other settings" in done.err
    assert read_files(machine.directory) == before


@pytest.mark.process
def test_installed_key_is_never_replaced(cli: Cli, machine: Machine, lost: Origin) -> None:
    generate_key_file(machine.directory / "backup.key")
    before = read_files(machine.directory)
    init = build_init_command(machine, "--key-file", lost.machine.kit_file)
    for command in (init, lost.build_recover_command(machine)):
        done = cli(*command)
        assert done.code == 8 and "never overwritten" in done.err
    assert read_files(machine.directory) == before


@pytest.mark.process
def test_no_command_touches_a_node_that_has_run(cli: Cli, lost: Origin) -> None:
    old = lost.machine
    before = read_files(old.directory)
    commands = (
        build_init_command(old),
        lost.build_join_command(old),
        lost.build_recover_command(old),
    )
    for command in commands:
        done = cli(*command)
        assert done.code == 9 and "already belongs to a node" in done.err
    assert read_files(old.directory) == before


def test_killed_init_is_finished_by_repeating_it(
    cli: Cli, machine: Machine, killed: Killed, tmp_path: Path
) -> None:
    (tmp_path / "backups").mkdir()
    command = build_init_command(machine, "--backup", tmp_path / "backups")
    for _ in iter_killed_attempts(killed, machine, command):
        names = {path.name for path in machine.data_dir.glob("*")}
        assert "CURRENT" not in names or {"shared.json", "keys.json"} <= names
        done = cli(*command)
        assert done.code == 0, done.err
        assert load_key_file(machine.kit_file) == load_key_file(machine.directory / "backup.key")
        assert read_config(machine).backup.storage[0].path == tmp_path / "backups"
        assert classify_data_dir(machine.data_dir) is DataDirStage.BOOTSTRAPPED


def test_killed_recover_is_finished_by_repeating_it(
    cli: Cli, machine: Machine, killed: Killed, lost: Origin
) -> None:
    command = lost.build_recover_command(machine, "-o", "json")
    for _ in iter_killed_attempts(killed, machine, command):
        names = {path.name for path in machine.data_dir.glob("*")}
        assert "CURRENT" not in names or "keys.json" in names
        done = cli(*command)
        assert done.code == 0, done.err
        assert json.loads(done.out)["counts"]["jobs"] == 2
        config = read_config(machine)
        assert list(config.raft.peers.values()) == [lost.machine.raft]
        assert config.backup.storage == read_config(lost.machine).backup.storage


@pytest.mark.process
def test_recovered_node_has_the_data_and_is_not_recovered_again(
    cli: Cli, machine: Machine, lost: Origin
) -> None:
    assert cli(*lost.build_recover_command(machine, "--dry-run")).code == 0
    assert cli(*lost.build_recover_command(machine, "--confirm-cluster", "other")).code != 0
    assert read_files(machine.directory) == {}
    assert cli(*lost.build_recover_command(machine)).code == 0
    assert cli(*build_init_command(machine)).code == 9
    with ControlPlane.open(machine.config_file) as plane:
        assert plane.jobs.get("web").spec == {"replicas": 2}
        assert plane.status().raft.fencing == "unconfirmed"
    assert cli(*lost.build_recover_command(machine)).code == 9


@pytest.mark.process
def test_recover_does_not_claim_that_tokens_were_revoked(
    cli: Cli, machine: Machine, lost: Origin
) -> None:
    done = cli(*lost.build_recover_command(machine))
    assert "1 token from the snapshot will be valid, even if revoked after the backup" in done.out
    assert "reactivates" not in done.out


@pytest.mark.process
def test_recover_lists_every_remaining_step(cli: Cli, machine: Machine, lost: Origin) -> None:
    done = cli(*lost.build_recover_command(machine, "--dry-run", "--paused", "-o", "json"))
    steps = "\n".join(json.loads(done.out)["next_steps"])
    for step in (f"resume backups to {lost.backups} once", "end the pause", "job resume --all"):
        assert step in steps


@pytest.mark.process
def test_recover_with_another_key_exits_with_8(
    cli: Cli, machine: Machine, lost: Origin, key_file: Path
) -> None:
    command = lost.build_recover_command(machine)
    command[command.index("--key-file") + 1] = key_file
    assert cli(*command).code == 8
    assert read_files(machine.directory) == {}


@pytest.mark.process
def test_recover_from_an_archive_of_release_0_5_0(
    cli: Cli, machine: Machine, lost: Origin, tmp_path: Path
) -> None:
    archive = ROOT / "tests/vectors/releases/schema-8.tar.gz"
    vector = json.loads(archive.with_name("schema-8.json").read_text())
    found = outline(archive)
    head = found.manifest.header
    backups = shutil.copytree(lost.backups, tmp_path / "backups")
    position = head.cluster_name, head.cluster_id, 1, head.revision, head.created_ms
    shutil.copy(archive, backups / build_archive_name(*position, found.sha256))
    command = build_command(machine, "recover", backups, "--yes", "--confirm-cluster", "heroctl")
    done = cli(*command, stdin=vector["backup_key"])
    assert done.code == 2 and "has backups of heroctl, prod" in done.err
    done = cli(*command, "--cluster", "heroctl", stdin=vector["backup_key"])
    assert done.code == 0, done.err
    assert f"backups will go to {backups}" in done.err and "no old node was asked" in done.err
    with ControlPlane.open(machine.config_file) as plane:
        assert len(plane.jobs.list()) == 3 and plane.config.backup.enabled
        assert [storage.path for storage in plane.config.backup.storage] == [backups]


@pytest.mark.process
def test_recover_is_refused_beside_a_node_under_another_ca(
    cli: Cli, machine: Machine, lost: Origin, tmp_path: Path
) -> None:
    assert cli("tls", "init", "--cluster", "prod", "--out", tmp_path).code == 0
    assert cli("tls", "issue", "--node", "old", "--ca", tmp_path, "--out", tmp_path).code == 0
    (tmp_path / "other.yaml").write_text(
        f"cluster: {{name: prod}}\nnode: {{name: old, data_dir: {tmp_path}/other}}\n"
        f"raft: {{listen: '{lost.machine.raft}'}}\napi: {{listen: '{lost.machine.api}'}}\n"
        f"tls: {{ca_file: {tmp_path}/ca.crt, cert_file: {tmp_path}/old.crt,"
        f" key_file: {tmp_path}/old.key}}\n"
        f"backup: {{encryption_key_file: {lost.machine.kit_file}}}\n"
    )
    with ControlPlane.open(tmp_path / "other.yaml", bootstrap=True):
        done = cli(*lost.build_recover_command(machine))
        assert done.code == 9 and "--not-ours" in done.err
        assert read_files(machine.directory) == {}
        assert cli(*lost.build_recover_command(machine, "--not-ours", lost.machine.raft)).code == 0


@pytest.mark.process
def test_join_to_an_unreachable_address_writes_nothing(
    cli: Cli, machine: Machine, lost: Origin
) -> None:
    done = cli(*lost.build_join_command(machine))
    assert done.code == 3 and f"{lost.machine.raft} is unreachable" in done.err
    assert read_files(machine.directory) == {}


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("# HeroCtl", "Production\n# HeroCtl", "line 1 is neither a comment nor the key"),
        ("this.\n", "\nthis.\n", "line 2 is neither a comment nor the key"),
        ("=\n", "=\n\nSent from my phone\n", "line 4 is neither a comment nor the key"),
        ("\n", " ", "has only comments"),
    ],
)
def test_edited_kit_is_refused_with_the_cause(
    cli: Cli, machine: Machine, tmp_path: Path, old: str, new: str, message: str
) -> None:
    key = "K" * 42 + "A="
    write_atomic(
        kit := tmp_path / "kit", f"# HeroCtl, keep this.\n{key}\n".replace(old, new).encode()
    )
    done = cli(*build_init_command(machine, "--key-file", kit))
    assert done.code == 8 and message in done.err and key not in done.err, done.err


def test_kit_given_instead_of_its_path_exits_with_8(cli: Cli, machine: Machine) -> None:
    done = cli(*build_init_command(machine, "--key-file", f"# {'comment ' * 40}\nhunter2\n"))
    assert done.code == 8 and "give the path" in done.err and "hunter2" not in done.err, done.err


def test_init_says_what_the_3_2_1_rule_needs(cli: Cli, machine: Machine, tmp_path: Path) -> None:
    (store := tmp_path / "store").mkdir()
    done = cli(*build_init_command(machine, "--backup", store))
    assert "another destination (2 of 3 copies, 1 medium of 2, no copy offsite)" in done.out


def test_next_steps_select_a_node_with_its_own_config_file(cli: Cli, machine: Machine) -> None:
    done = cli(*build_init_command(machine))
    assert done.out.index(f"export HEROCTL_CONFIG={machine.config_file}") < done.out.index(
        "confirm"
    )


def test_mistyped_key_is_not_called_a_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.prompt", lambda *_, **__: "nonsense")
    with pytest.raises(NoKey, match="the text that you entered is not a recovery kit") as caught:
        read_backup_key("-")
    assert "paste the whole kit" in caught.value.hint


@pytest.mark.process
def test_kit_can_be_written_again(
    cli: Cli, lost: Origin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_CONFIG", str(lost.machine.config_file))
    assert cli("key", "kit", tmp_path / "kit").code == 0
    assert (tmp_path / "kit").read_bytes() == lost.machine.kit_file.read_bytes()
    assert cli("key", "kit", tmp_path / "kit").code == 2
    assert cli("key", "kit", "-", "-o", "json").code == 2


@pytest.mark.process
def test_kit_on_the_node_is_not_an_external_copy(
    cli: Cli, lost: Origin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEROCTL_CONFIG", str(lost.machine.config_file))
    done = cli("key", "confirm", lost.machine.kit_file, "--addr", f"unix:{lost.machine.socket}")
    assert done.code == 2 and "give the recovery kit from your vault" in done.err


@pytest.mark.parametrize("prefix", ["", "a/b/", "prod-", "/a/", "/"])
def test_kit_names_the_exact_prefix(prefix: str) -> None:
    url = format_destination(Storage("s3", "far", bucket="bucket", prefix=prefix))
    assert parse_destination(url).prefix == prefix


@pytest.mark.process
def test_join_takes_a_name_or_address_only_from_a_stopped_member(cli: Cli, tmp_path: Path) -> None:
    addresses = find_loopback_addresses("first", "second", "new")
    new = EmptySite(tmp_path, {"new": addresses.pop("new")}).machines[0]
    with EmptySite(tmp_path, addresses) as site:
        first, second = site.machines
        origin = Origin(first, tmp_path)
        assert cli(*build_init_command(first)).code == 0
        site.start("first")
        wait(lambda: cli(*origin.build_join_command(second, "--name", "taken")).code == 0)
        site.start("second")
        wait(lambda: sum(member["voter"] for member in site.status("first")["members"]) == 2)
        for words in (("--name", "taken"), ("--advertise", second.raft)):
            done = cli(*origin.build_join_command(new, *words))
            assert done.code == 2 and second.raft in done.err, done.err
        assert read_files(new.directory) == {}

        command = origin.build_join_command(new, "--name", "taken", "--if-needed")
        site.stop("second")
        assert cli(*command).code == 0
        site.start("second")
        wait(lambda: cli(*command).code == 2)


@pytest.mark.process
class TestBesideRunningCluster:
    @pytest.fixture(scope="class")
    @staticmethod
    def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Origin]:
        origin = create_origin(tmp_path_factory.mktemp("live"))
        with EmptySite(origin.machine.directory.parent, {"old": origin.machine.raft}) as site:
            site.start()
            site.wait_ready()
            yield origin

    def test_recover_exits_with_9(self, cli: Cli, machine: Machine, live: Origin) -> None:
        done = cli(*live.build_recover_command(machine))
        assert done.code == 9 and "running with a quorum" in done.err
        assert "use heroctl snapshot restore FILE --online" in done.err
        assert read_files(machine.directory) == {}

    def test_rehearsal_has_no_peers_and_no_destinations(
        self, cli: Cli, machine: Machine, live: Origin
    ) -> None:
        assert cli(*live.build_recover_command(machine, "--rehearsal")).code == 0
        config = read_config(machine)
        assert not (config.raft.peers or config.backup.storage or config.cluster.shared)

    def test_failed_join_writes_nothing(
        self, cli: Cli, machine: Machine, live: Origin, key_file: Path
    ) -> None:
        for words, code, message in (
            (("--key-file", key_file), 8, "but this is key"),
            (("--address", live.machine.raft), 2, "address already in use"),
            (("--name", read_config(live.machine).node.name), 2, "change --name"),
        ):
            done = cli(*live.build_join_command(machine, *words))
            assert done.code == code and message in done.err, done.err
        key = ("--key-file", live.machine.kit_file)
        done = cli(*build_command(machine, "join", live.machine.api, *key))
        assert done.code == 3 and "not its API address" in done.err
        assert read_files(machine.directory) == {}

    @pytest.mark.parametrize(("timeouts", "code"), [(2, 0), (math.inf, 3)])
    def test_join_waits_for_a_busy_member_but_not_for_a_frozen_one(
        self, cli, machine, live, monkeypatch, timeouts, code
    ):
        attempts = itertools.count()
        run_handshake = probe.run_handshake

        def time_out_first(*arguments):
            if next(attempts) < timeouts:
                raise TimeoutError
            return run_handshake(*arguments)

        monkeypatch.setattr(probe, "run_handshake", time_out_first)
        done = cli(*live.build_join_command(machine))
        assert done.code == code, done.err

    def test_killed_join_is_finished_by_repeating_it(
        self, cli: Cli, machine: Machine, live: Origin, killed: Killed
    ) -> None:
        command = live.build_join_command(machine)
        for _ in iter_killed_attempts(killed, machine, command):
            done = cli(*command)
            assert done.code == 0, done.err
            assert list(read_config(machine).raft.peers.values()) == [live.machine.raft]
            assert (machine.data_dir / "join.json").exists()


@pytest.mark.process
def test_hint_without_a_key_names_the_kit(
    cli: Cli, lost: Origin, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Path(os.devnull).open() as empty:
        monkeypatch.setattr("sys.stdin", empty)
        refused = cli(*build_command(machine, "recover", lost.backups, *CONFIRM))
    assert "--key-file KIT" in refused.err and "openssl" not in refused.err


@pytest.mark.process
def test_hint_for_a_deleted_bucket(
    cli: Cli, lost: Origin, machine: Machine, bucket: S3Server, tmp_path: Path
) -> None:
    file = write_credentials(tmp_path / "aws", bucket.access_key_id, bucket.secret_access_key)
    options = [*list_bucket_options(bucket), "--s3-credentials", file, *CONFIRM]
    key = ("--key-file", lost.machine.kit_file)
    refused = cli(*build_command(machine, "recover", "s3://deleted/prod", *options, *key))
    assert "no such bucket" in refused.err and "another URL in the recovery kit" in refused.err


@pytest.mark.process
def test_hint_for_a_second_destination_without_credentials(
    cli: Cli, lost: Origin, machine: Machine, bucket: S3Server, tmp_path: Path
) -> None:
    command = f"heroctl recover s3://second/prod --endpoint {bucket.endpoint_url}"
    kit = tmp_path / "kit"
    write_atomic(kit, f"# {command}\n{lost.machine.kit_file.read_text()}".encode())
    options = ("--key-file", kit, "--before", 1000, *CONFIRM)
    refused = cli(*build_command(machine, "recover", lost.backups, *options))
    assert f"{bucket.endpoint_url} --s3-credentials FILE --key-file KIT" in refused.err
    assert "standard AWS credentials" not in refused.err
    embedded = cli("recover", lost.backups, "--data-dir", tmp_path / "embedded", *options)
    assert "hint: set the AWS variables or AWS_PROFILE; or " in embedded.err
