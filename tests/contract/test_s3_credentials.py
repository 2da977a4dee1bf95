"""The standard AWS credentials work as in the AWS tools, and their failures name the cause."""

from __future__ import annotations

import getpass
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from hashlib import sha1
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.credentials import ProcessProvider, SSOProvider
from botocore.tokens import SSOTokenProvider

from heroctl_cli.main import run
from heroctl_core.backup.storage import s3_client, s3_credentials, watchdog
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy, has_expired_credentials
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import PermissionMissing, StorageDenied, StorageError, StorageUnavailable
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.polling import DEADLINE_S
from tests.harness.servers.s3_server import S3Server

pytestmark = pytest.mark.process

ROLE = """[profile ann]
aws_access_key_id = ann
aws_secret_access_key = secret
[default]
source_profile = ann
role_arn = arn:aws:iam::123456789012:role/backup
"""
MFA_ROLE = ROLE + "mfa_serial = arn:aws:iam::123456789012:mfa/ann\n"
SSO_ROLE = "[default]\nsso_account_id = 123456789012\nsso_role_name = Restore\n"
SSO_PORTAL = "sso_region = us-east-1\nsso_start_url = https://portal.invalid\n"
STS_DENIAL = Fault(
    403, body="<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>"
)
EMPTY_LISTING = Fault(200, body="<Result><IsTruncated>false</IsTruncated></Result>")


@pytest.fixture
def proxy(rclone: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Faults]:
    """Yield a proxy that also stands in for STS, in an environment without other AWS settings."""
    with s3_faults(rclone) as running:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        for service in ("STS", "SSO", "SSO_OIDC"):
            monkeypatch.setenv(f"AWS_ENDPOINT_URL_{service}", running.server.endpoint_url)
        monkeypatch.setenv("AWS_CA_BUNDLE", str(running.server.ca_file))
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        yield running


@pytest.fixture
def prompts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the prompts of a terminal at which the operator always types a code."""
    shown: list[str] = []

    def type_code(prompt: str) -> str:
        shown.append(prompt)
        return "123456"

    monkeypatch.setattr(s3_credentials, "owns_terminal", lambda: True)
    monkeypatch.setattr(getpass, "getpass", type_code)
    return shown


def open_bucket(proxy: S3Faults, **settings: Any) -> S3Storage:
    config = replace(proxy.server.storage(), access_key_id=None, secret_access_key=None)
    return S3Storage(replace(config, **settings), S3RetryPolicy(waits_s=(0.0,)))


def list_and_fail(proxy: S3Faults, **settings: Any) -> StorageError:
    with pytest.raises(StorageError) as caught:
        list(open_bucket(proxy, **settings).list())
    return caught.value


def write_profiles(text: str) -> None:
    path = Path("~/.aws/config").expanduser()
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)


def grant_role(proxy: S3Faults, *tokens: str) -> None:
    """Make STS issue these session tokens in turn, and the bucket accept any of them."""
    for token in tokens:
        body = (
            "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>id</AccessKeyId>"
            f"<SecretAccessKey>secret</SecretAccessKey><SessionToken>{token}</SessionToken>"
            "<Expiration>2099-01-01T00:00:00Z</Expiration>"
            "</Credentials></AssumeRoleResult></AssumeRoleResponse>"
        )
        proxy.plan_fault("^POST", Fault(200, body=body))
    proxy.plan_fault("list-type", EMPTY_LISTING, times=100)


def find_token_in_use(proxy: S3Faults, storage: S3Storage) -> str:
    assert not list(storage.list())
    return proxy.headers["x-amz-security-token"]


def use_web_identity(monkeypatch: pytest.MonkeyPatch, token_file: Path) -> None:
    monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/backup")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(token_file))


def test_expired_temporary_credentials_are_named(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.setenv(name, "example")
    monkeypatch.setenv("AWS_CREDENTIAL_EXPIRATION", "2020-01-01T00:00:00Z")
    error = list_and_fail(proxy)
    assert type(error) is StorageDenied and "credentials have expired" in error.message
    assert has_expired_credentials(error)


def test_missing_token_file_is_named(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    use_web_identity(monkeypatch, tmp_path / "absent")
    error = list_and_fail(proxy)
    assert type(error) is StorageDenied and "absent" in error.message


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (403, "AccessDenied", StorageDenied),
        (400, "Throttling", StorageUnavailable),
        (503, "ServiceUnavailable", StorageUnavailable),
    ],
)
def test_error_of_sts_is_not_taken_for_one_of_the_bucket(
    proxy: S3Faults,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    *,
    status: int,
    code: str,
    kind: type[StorageError],
) -> None:
    (tmp_path / "token").write_text("a-web-identity-token")
    use_web_identity(monkeypatch, tmp_path / "token")
    body = f"<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>"
    proxy.plan_fault("^POST", Fault(status, body=body), times=100)
    error = list_and_fail(proxy)
    assert type(error) is kind
    assert f"AssumeRoleWithWebIdentity failed: {status} {code}" in error.message


@pytest.mark.parametrize("source", ["profile", "web identity"])
@pytest.mark.parametrize(
    ("region", "variables", "expected"),
    [
        ("eu-central-2", {"AWS_DEFAULT_REGION": "eu-west-1"}, "eu-central-2"),
        ("us-gov-west-1", {}, "us-gov-west-1"),
        (None, {"AWS_REGION": "eu-west-1"}, "eu-west-1"),
        (None, {"AWS_REGION": "eu-west-1", "AWS_DEFAULT_REGION": "eu-west-2"}, "eu-west-2"),
        ("auto", {"AWS_REGION": "eu-west-1"}, "eu-west-1"),
        ("eu-central-003", {"AWS_REGION": "auto"}, "us-east-1"),
        ("site-a", {"AWS_DEFAULT_REGION": "site-a"}, "site-a"),
    ],
)
def test_sts_is_asked_in_the_first_aws_region(
    proxy: S3Faults,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    *,
    source: str,
    region: str | None,
    variables: dict[str, str],
    expected: str,
) -> None:
    if source == "profile":
        write_profiles(ROLE)
    else:  # The request for a web identity is not signed, but that for the next role is.
        (tmp_path / "token").write_text("a-web-identity-token")
        identity = "role_arn = arn:aws:iam::123456789012:role/pod\n"
        identity += f"web_identity_token_file = {tmp_path}/token\n"
        write_profiles(ROLE.replace("= ann\nrole", "= pod\nrole") + "[profile pod]\n" + identity)
        body = (
            "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>id</AccessKeyId>"
            "<SecretAccessKey>secret</SecretAccessKey><SessionToken>pod</SessionToken>"
            "<Expiration>2099-01-01T00:00:00Z</Expiration>"
            "</Credentials></AssumeRoleWithWebIdentityResult></R>"
        )
        proxy.plan_fault("^POST", Fault(200, body=body))
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    proxy.plan_fault("^POST", STS_DENIAL)
    assert "AssumeRole failed: 403" in list_and_fail(proxy, region=region).message
    assert f"/{expected}/sts/" in proxy.headers["authorization"]


def test_each_region_assumes_a_role_once_through_its_own_sts(proxy: S3Faults) -> None:
    write_profiles(ROLE)
    grant_role(proxy, "first", "second", "third")
    regions = {"near": "eu-west-1", "far": "ap-south-1", "other": "eu-west-1"}
    storages = [open_bucket(proxy, name=name, region=regions[name]) for name in regions]
    assert [find_token_in_use(proxy, each) for each in storages] == ["first", "second", "first"]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_does_not_wait_for_a_load_in_its_parent() -> None:
    cache = s3_credentials.CREDENTIAL_CACHE
    with cache._lock:
        if (pid := os.fork()) == 0:
            os._exit(cache._lock.locked())
    assert os.waitpid(pid, 0)[1] == 0


def test_concurrent_destinations_share_one_mfa_code(proxy: S3Faults, prompts: list[str]) -> None:
    write_profiles(MFA_ROLE)
    grant_role(proxy, "first", "second")
    storages = [open_bucket(proxy, name=name, region=name) for name in ("eu-west-1", "us-east-2")]
    with ThreadPoolExecutor() as pool:
        assert [*pool.map(lambda storage: list(storage.list()), storages)] == [[], []]
    assert len(prompts) == 1


def test_denied_head_costs_no_mfa_code(
    proxy: S3Faults, prompts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    write_profiles(MFA_ROLE)
    grant_role(proxy, "first", "second")
    storage = open_bucket(proxy)
    monkeypatch.setattr(s3_client, "_CREDENTIAL_RELOAD_S", 0)
    proxy.plan_fault("/absent", Fault(403, "AccessDenied"), times=2)
    with pytest.raises(PermissionMissing):
        storage.head("absent")
    assert len(prompts) == 1


def test_wrong_mfa_code_is_reported_until_a_reload_asks_again(
    proxy: S3Faults, prompts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    write_profiles(MFA_ROLE)
    proxy.plan_fault("^POST", STS_DENIAL)
    grant_role(proxy, "first")
    for name in ("near", "far"):
        error = list_and_fail(proxy, name=name)
        assert "AssumeRole failed: 403 AccessDenied" in error.message
        assert "new MFA code" in str(error.hint)
    assert len(prompts) == 1
    monkeypatch.setattr(s3_client, "_CREDENTIAL_RELOAD_S", 0)
    assert find_token_in_use(proxy, open_bucket(proxy)) == "first"


def list_without_a_terminal(proxy: S3Faults, **stdin: Any) -> subprocess.CompletedProcess[str]:
    command = [Path(sys.executable).with_name("heroctl"), "snapshot", "list", "s3://backups/prod/"]
    return subprocess.run(
        [*command, "--endpoint", proxy.server.endpoint_url],
        env={**os.environ, "HEROCTL_DATA_DIR": str(Path.home() / "data")},
        capture_output=True,
        text=True,
        start_new_session=True,
        timeout=DEADLINE_S,
        check=False,
        **stdin,
    )


def test_mfa_without_a_terminal_gives_up_on_a_silent_stdin(proxy: S3Faults) -> None:
    write_profiles(MFA_ROLE)
    silent_input, writer = os.pipe()
    with open(silent_input, "rb") as stdin, open(writer, "wb"):
        done = list_without_a_terminal(proxy, stdin=stdin)
    assert (
        done.returncode == StorageDenied.exit_code
        and "needs an MFA code, but there is no terminal" in done.stderr
    )


def test_mfa_without_a_terminal_takes_a_piped_code(proxy: S3Faults) -> None:
    write_profiles(MFA_ROLE)
    grant_role(proxy, "first")
    done = list_without_a_terminal(proxy, input="123456\n")
    assert "has no snapshots" in done.stderr
    assert proxy.headers["x-amz-security-token"] == "first"


def test_wrong_mfa_code_is_not_followed_by_a_prompt_for_a_key(
    proxy: S3Faults,
    prompts: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    write_profiles(MFA_ROLE)
    proxy.plan_fault("^POST", STS_DENIAL, times=100)
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(Path.home() / "data"))
    monkeypatch.setattr(sys, "stdin", Mock(isatty=lambda: True))
    code = run(["snapshot", "list", "s3://backups/prod/", "--endpoint", proxy.server.endpoint_url])
    assert (code, len(prompts)) == (StorageDenied.exit_code, 1)
    assert "new MFA code" in " ".join(capsys.readouterr().err.split())


def test_wait_for_an_mfa_code_is_not_the_silence_of_the_destination(
    proxy: S3Faults, prompts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = []
    monkeypatch.setattr(getpass, "getpass", lambda _: pauses.extend(watchdog._pauses) or "123456")
    write_profiles(MFA_ROLE)
    grant_role(proxy, "first")
    assert not list(open_bucket(proxy).list())
    assert pauses and not watchdog._pauses


def test_wait_for_a_credential_process_on_a_terminal_is_not_silence(
    proxy: S3Faults, prompts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = []
    monkeypatch.setattr(ProcessProvider, "load", lambda _: pauses.extend(watchdog._pauses))
    list_and_fail(proxy)
    assert pauses and not watchdog._pauses


def test_refused_credentials_are_not_given_to_a_new_client(proxy: S3Faults) -> None:
    write_profiles(ROLE)
    proxy.plan_fault("list-type", Fault(400, "ExpiredToken"))
    grant_role(proxy, "refused", "second", "third")
    assert has_expired_credentials(list_and_fail(proxy))
    assert find_token_in_use(proxy, open_bucket(proxy, name="near")) == "second"
    assert find_token_in_use(proxy, open_bucket(proxy, name="other")) == "second"


def test_role_is_assumed_again_for_another_source_identity(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "profiles"))
    grant_role(proxy, "ann", "robert")
    for user in ("ann", "robert"):
        (tmp_path / "profiles").write_text(ROLE.replace("ann", user))
        assert find_token_in_use(proxy, open_bucket(proxy)) == user


@pytest.mark.parametrize("has_logged_in", [False, True])
@pytest.mark.parametrize(
    ("profile", "cache_key"),
    [
        (f"{SSO_ROLE}sso_session = work\n[sso-session work]\n{SSO_PORTAL}", b"work"),
        (SSO_ROLE + SSO_PORTAL, b"https://portal.invalid"),
    ],
    ids=["session", "legacy"],
)
def test_missing_or_expired_sso_login_is_named(
    proxy: S3Faults,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    *,
    profile: str,
    cache_key: bytes,
    has_logged_in: bool,
) -> None:
    for provider in (SSOProvider, SSOTokenProvider):  # They read HOME when they are imported.
        monkeypatch.setattr(provider, "_SSO_TOKEN_CACHE_DIR", str(tmp_path))
    write_profiles(profile)
    if has_logged_in:
        token = {"accessToken": "example", "expiresAt": "2020-01-01T00:00:00Z"}
        (tmp_path / f"{sha1(cache_key).hexdigest()}.json").write_text(json.dumps(token))
    error = list_and_fail(proxy)
    assert "aws sso login" in error.message and has_expired_credentials(error)


def use_credential_process(script: str) -> None:
    path = Path.home() / "credentials.sh"
    path.write_text(script)
    write_profiles(f"[default]\ncredential_process = sh {path}\n")


def build_process_output(expiration: str) -> str:
    key = {"AccessKeyId": "id", "SecretAccessKey": "top-secret", "SessionToken": "token"}
    return f"echo '{json.dumps({'Version': 1, 'Expiration': expiration, **key})}'"


def test_credential_process_runs_once_for_all_destinations(proxy: S3Faults, tmp_path: Path) -> None:
    use_credential_process("echo run >> ~/runs; " + build_process_output("2099-01-01T00:00:00Z"))
    grant_role(proxy)
    for name in ("near", "far"):
        assert find_token_in_use(proxy, open_bucket(proxy, name=name)) == "token"
    assert (tmp_path / "runs").read_text() == "run\n"


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("printf 'the vault\\nis locked' >&2; exit 1", "the vault is locked"),
        ("echo top-secret", "invalid data"),
        ("""echo '["top-secret"]'""", "invalid data"),
        (build_process_output("X").replace('"X"', "4102444800"), "invalid data"),
        (build_process_output("soon"), "invalid data"),
        (build_process_output("2020-01-01T00:00:00Z"), "have expired"),
        (
            "mkdir ~/ran 2>/dev/null || { echo the vault is locked >&2; exit 1; }; "
            + build_process_output("2020-01-01T00:00:00Z"),
            "the vault is locked",
        ),
    ],
    ids=["fails", "no JSON", "no object", "numeric time", "no time", "expired", "renewal fails"],
)
def test_failure_of_a_credential_process_is_named(
    proxy: S3Faults, script: str, reason: str
) -> None:
    use_credential_process(script)
    error = list_and_fail(proxy)
    assert type(error) is StorageDenied and "top-secret" not in error.message
    assert "cannot get AWS credentials" in error.message and reason in error.message


def test_absent_container_agent_is_named(proxy: S3Faults, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("botocore.utils.ContainerMetadataFetcher.RETRY_ATTEMPTS", 1)
    (port,) = find_free_ports(1)
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"http://127.0.0.1:{port}/")
    error = list_and_fail(proxy)
    assert type(error) is StorageDenied and "container" in error.message
