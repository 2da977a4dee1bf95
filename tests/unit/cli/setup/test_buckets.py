"""Every command that reads backups finds the bucket in the same way."""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from heroctl_cli.main import run
from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.cli.results import Cli
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import s3_server

pytestmark = pytest.mark.process

URL = "s3://backups/prod/"
READERS = ("snapshot list", "backup timeline", "backup verify")
RECOVER = f"recover {URL} --data-dir new --dry-run"


@pytest.fixture
def dead_endpoint() -> Iterator[str]:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}"


@pytest.fixture(autouse=True)
def store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dead_endpoint: str
) -> Iterator[S3Faults]:
    """Run a store that only the profile `shop` names. No request can leave this machine."""
    monkeypatch.chdir(tmp_path)
    for name in list(os.environ):
        if name.startswith(("AWS_", "HEROCTL_")) or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    generate_key_file("key")
    with s3_server(tmp_path / "s3") as server, s3_faults(server) as proxy:
        key = {
            "AWS_ACCESS_KEY_ID": server.access_key_id,
            "AWS_SECRET_ACCESS_KEY": server.secret_access_key,
        }
        write_atomic("s3.env", "".join(f"{name}={key[name]}\n" for name in key).encode())
        os.environ.update(key, AWS_PROFILE="shop", AWS_EC2_METADATA_DISABLED="true")
        os.environ.update(HOME=str(tmp_path), HTTPS_PROXY=dead_endpoint, NO_PROXY="127.0.0.1")
        Path(".aws").mkdir()
        Path(".aws/config").write_text(
            f"[profile shop]\nendpoint_url = {proxy.server.endpoint_url}\n"
            f"ca_bundle = {server.ca_file}\n"
        )
        yield proxy


def run_program() -> str:
    """Store a backup, and return the name of a snapshot."""
    with ControlPlane.open(data_dir="state", key_file="key", backup=URL) as node:
        node.backups.run()
    return min(Path("s3/buckets/backups/prod").glob("*.tar.gz")).name


def succeed(cli: Cli, line: str, stdin: str = "") -> str:
    done = cli(*line.split(), stdin=stdin)
    assert done.code == 0, f"{line}: {done.err}"
    return done.out + done.err


def write_kit(cli: Cli) -> str:
    os.environ["HEROCTL_DATA_DIR"] = "state"
    succeed(cli, "key kit kit")
    del os.environ["HEROCTL_DATA_DIR"]
    return Path("kit").read_text()


def test_url_is_found_through_the_profile_or_the_kit(cli: Cli, dead_endpoint: str) -> None:
    name = run_program()
    lines = [*(f"{each} {URL}" for each in READERS), f"snapshot verify {URL}{name}", RECOVER]
    for line in lines:
        succeed(cli, f"{line} --key-file key")
    del os.environ["AWS_PROFILE"]
    kit = write_kit(cli)
    os.environ["AWS_ENDPOINT_URL"] = dead_endpoint
    for line in lines:
        shown = succeed(cli, f"{line} --key-file kit")
        assert shown.count(f"although your AWS settings name {dead_endpoint}") == 1, line
    succeed(cli, f"backup verify {URL} --key-file -", stdin=kit)


def test_backups_of_a_killed_program_are_read(cli: Cli, store: S3Faults) -> None:
    name = run_program()
    with socket.socket(socket.AF_UNIX) as left_over:
        left_over.bind("state/heroctl.sock")
    shutil.rmtree("state/backups")
    del os.environ["AWS_PROFILE"]
    os.environ["HEROCTL_DATA_DIR"] = "state"
    for line in READERS:
        succeed(cli, line)
    succeed(cli, "snapshot export --latest out.tar.gz")
    succeed(cli, f"snapshot diff --latest s3-1/{name}")
    succeed(cli, "snapshot restore --latest --dry-run")
    stored = store.upstream.directory / "prod" / name
    stored.write_bytes(stored.read_bytes()[::-1])
    assert cli("backup", "verify", URL).code == 7


def test_servers_profile_reaches_its_kit_and_commands(cli: Cli, store: S3Faults) -> None:
    Path("server.yaml").write_text(
        f"cluster: {{bootstrap_expect: 1}}\nnode: {{data_dir: {Path.cwd()}/state}}\n"
        f"raft: {{listen: '127.0.0.1:{find_free_ports(1)[0]}'}}\n"
        f"backup: {{enabled: true, encryption_key_file: {Path.cwd()}/key,\n"
        "  storage: {type: s3, bucket: backups, prefix: prod/}}"
    )
    with ControlPlane.open("server.yaml", bootstrap=True) as node:
        node.backups.run()
    del os.environ["AWS_PROFILE"]
    os.environ["HEROCTL_CONFIG"] = "server.yaml"
    assert f"--endpoint {store.server.endpoint_url}" in succeed(cli, "key kit -")
    assert "warning" not in succeed(cli, "backup verify")
    succeed(cli, f"backup verify {URL}")
    with s3_server(Path("other").absolute()) as other:
        shutil.move(store.upstream.directory / "prod", other.directory / "prod")
        os.environ.update(other.build_environment())
        assert "instead of" not in cli("backup", "verify").err
        assert cli("backup", "verify", URL).code != 0
    config = Path("server.yaml")
    endpoint = f"endpoint_url: '{store.server.endpoint_url}'"
    config.write_text(config.read_text().replace("type: s3", f"type: s3, {endpoint}"))
    assert "--s3-ca-file" not in succeed(cli, "key kit -")


@pytest.mark.long
def test_shared_bucket_without_an_endpoint_is_the_one_in_the_kit(cli: Cli) -> None:
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    Path("server.yaml").write_text(
        f"cluster: {{bootstrap_expect: 1, shared: true}}\nnode: {{data_dir: {Path.cwd()}/state}}\n"
        f"raft: {{listen: '{address}'}}\nbackup: {{encryption_key_file: {Path.cwd()}/key}}"
    )
    Path("shared.yaml").write_text(
        "backup: {enabled: true, storage: {type: s3, bucket: backups, prefix: prod/}}"
    )
    os.environ["HEROCTL_CONFIG"] = "server.yaml"
    with ControlPlane.open("server.yaml", bootstrap=True, socket=True) as node:
        succeed(cli, "config share shared.yaml")
        node.backups.run()
    succeed(cli, "key kit kit")
    options = f"--s3-credentials s3.env --config new/server.yaml --address {address} --dry-run"
    assert "also reading" not in succeed(cli, f"recover {URL} --key-file kit {options}")


def test_kit_has_the_region_that_the_store_accepts(cli: Cli, store: S3Faults) -> None:
    store.region_faults = {"eu-west-1": Fault(status=400, code="InvalidRegionName")}
    os.environ["AWS_REGION"] = "eu-west-1"
    run_program()
    kit = write_kit(cli)
    assert "--region us-east-1" in kit
    # A shell without an access key cannot ask the store when it writes the kit.
    write_atomic("early-kit", kit.replace("us-east-1", "eu-west-1").encode())
    succeed(cli, f"{RECOVER} --region eu-west-1 --key-file early-kit")


def test_kit_from_before_a_move_does_not_hide_the_shells_endpoint(
    cli: Cli, store: S3Faults, dead_endpoint: str
) -> None:
    name = run_program()
    kit = write_kit(cli)
    write_atomic("dead", kit.replace(store.server.endpoint_url, dead_endpoint).encode())
    shown = succeed(cli, f"snapshot verify {URL}{name} --key-file dead")
    assert f"instead of {dead_endpoint}" in shown
    os.environ["AWS_ENDPOINT_URL"] = store.upstream.endpoint_url
    assert "also reading" in succeed(cli, f"{RECOVER} --key-file kit")


def test_options_choose_the_key_and_a_terminal_is_asked_last(
    cli: Cli, store: S3Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_program()
    server = store.server
    line = f"snapshot list {URL} --endpoint {server.endpoint_url} --s3-ca-file {server.ca_file}"
    assert "no credentials" in cli(*line.split(), "--s3-role").err
    os.environ["AWS_ACCESS_KEY_ID"] = "unrelated"
    succeed(cli, f"snapshot list {URL} --s3-credentials s3.env")
    Path(".aws/config").write_text("[profile shop]\ns3 =\naddressing_style = path\n")
    succeed(cli, f"{line} --s3-credentials s3.env")
    os.environ["AWS_PROFILE"] = "deleted"
    succeed(cli, f"{line} --s3-credentials s3.env")
    for name in ("AWS_PROFILE", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        del os.environ[name]
    assert "set the AWS variables" in cli(*line.split()).err
    answers = iter([server.access_key_id, server.secret_access_key])
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr(click, "prompt", lambda *_, **__: next(answers))
    assert run(line.split()) == 0
