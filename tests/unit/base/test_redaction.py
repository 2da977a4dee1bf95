"""`redact` recognizes the secrets that ordinary failures quote, wherever their text is kept."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import Invalid, limits
from heroctl_core.alerts.message import TEST_ALERT, Episode
from heroctl_core.alerts.notifier import load_alert_episodes, save_alert_episodes
from heroctl_core.alerts.rules import RULES
from heroctl_core.backup.runs.run import ERROR_CHARACTERS, format_error_for_record
from heroctl_core.base.logged_errors import redact_exception
from heroctl_core.base.redaction import redact
from heroctl_core.orchestration.report import _sanitize
from heroctl_core.raft.consensus.apply_failure import describe_error
from heroctl_core.tasks.records import TaskRecord
from heroctl_core.values.alerts import AlertProblem
from heroctl_core.values.tasks import TaskRun, TaskRunState

URL = "postgres://shop:Xq7example@db/shop"
# The secret of each text is between « and ».
QUOTED_SECRETS = [
    "Command '['pg_dump', 'postgres://«shop:Xq7»@db/shop']' returned 1",
    "redis://«:Xq7»@cache:6379/0",
    "postgres://«shop@server:Xq7»@db/shop",
    "postgresql+psycopg://«shop:12/Xq7»@db/shop",
    "mysql://«shop:two words»@db/shop",
    "https://«shop:a@b/c#d?e'f%20»@host/path",
    f"https://«shop:{'Xq7' * 300}»@host",
    "https://host/v1?page=2&api_key=«Xq7»&sort=name",
    "with url: /maps?key=«Xq7» (Caused by a timeout)",
    "/a?X-Amz-Credential=«AKIA%2F1»&X-Amz-Security-Token=«Xq7»&X-Amz-Signature=«ab12»",
    "https://host/blob?sv=1&amp;sig=«Xq7%3D»",
    "host=db password=«X&q;7'z» dbname=shop",
    "host=db password = '«two \\' words»' dbname=shop",
    "['psql', 'host=db password=«Xq7»', '-c']",
    "'psql \"password=\\'«two words»\\'\"'",
    "Server=db;PWD=«{X q7}»;UID=shop",
    "PGPASSWORD=«Xq7» AWS_SECRET_ACCESS_KEY=«Xq/7» pg_dump",
    "Login(user='shop', password='«Xq7»')",
    "{'user': 'shop', 'password': '«Xq7»'}",
    '{"access_token":"«Xq7»","expires":1}',
    "['curl', '-H', 'Authorization: Bearer «Xq7»', 'https://host']",
    "{'Authorization': 'Basic «WHE3»'}",
    "Invalid header value b'Bearer «Xq7Xq7Xq7Xq7Xq7Xq7»\\n'",
    "curl -H 'X-Api-Key: «Xq7»' -u «shop:Xq7» https://host",
    "['login', '--password', '«two words»', '--token=«Xq7»']",
    "login --password «word» --token «Xq7»",
    "['mysqldump', '-ushop', '-p«Xq7»', 'shop']",
    "redis-cli -h cache -a «Xq7» ping",
    "404 for url: https://hooks.slack.com/services/«T01/B02/Xq7»",
    "with url: /services/«T01/B02/Xq7» (Caused by a timeout)",
    "https://discord.com/api/webhooks/«123456789012345678/Xq7»",
    "https://chat.example.com/hooks/«xq7abcdefghijklmnopqrstuvw»",
    "ALTER ROLE shop PASSWORD '«Xq7»' VALID",
    "SECRET_KEY_BASE=«Xq7» rails",
    "Authorization: «Xq7Xq7Xq7Xq7Xq7Xq7»",
    "gpg --passphrase «word» --db-password «word» --client-secret «Xq7» file",
    "docker run -e STRIPE_KEY=«Xq7» shop",
    "https://host/v1?api_key=«b'Xq7'»&page=2",
    "['mongodump', '-p', '«Xq7»']",
    "docker login -u shop -p «Xq7» registry",
    "openssl enc -pass pass:«Xq7» -in dump",
    "migrate shop:«Xq7»@tcp(db:3306)/shop",
    "return character(s) in header value: '«Xq7»\\n'",
    "int() with base 10: '«Xq7»@host'\nnonnumeric port: '«Xq7»@host'",
    'invalid percent-encoded token: "«Xq7%zz»"',
    "Port could not be cast to integer value as '«Xq7»'",
    "https://api.telegram.org/bot«123:Xq7»/sendMessage",
]


@pytest.mark.parametrize("marked", QUOTED_SECRETS, ids=range(len(QUOTED_SECRETS)))
def test_only_the_secret_is_hidden(marked: str) -> None:
    parts = marked.replace("»", "«").split("«")
    expected = "(hidden)".join(parts[::2])
    assert redact("".join(parts)) == expected
    assert redact(expected) == expected


@pytest.mark.parametrize(
    "text",
    [
        "backup.storage[0].secret_access_key: is missing",
        "pass token_file=PATH, --token-file PATH or --secret db",
        "send the header Authorization: Bearer TOKEN",
        "the image may require authorization: server message",
        "write AWS_SECRET_ACCESS_KEY=...",
        "s3://bucket/token=1/",
        "heroctl exec --secret DB_URL=shop/db2 -- serve",
        "s3://bucket/api/webhooks/production-backups/",
        "/srv/hooks/productionbackups1/state",
        "job authorization: 2 of 3 replicas are down",
        "task refresh-authorization: ConnectionRefusedError: no route",
        "GET /v1/secrets?prefix=db&limit=1",
        "PWD=/srv/shop max_tokens=5",
        'password authentication failed for user "shop"',
        "postgres://db:5432/shop refused ana@host",
    ],
)
def test_text_about_secrets_is_kept(text: str) -> None:
    assert redact(text) == text


@pytest.mark.slow
@pytest.mark.parametrize(
    "unit", ["a", "a-", "://a:", "?a", "token={", "'token': '\\", "-", "redis://a:"]
)
def test_large_text_is_redacted(unit: str) -> None:
    """A rule that takes quadratic time would run into the test's timeout."""
    text = unit * (300_000 // len(unit)) + f"\n= {URL}"
    assert "Xq7" not in redact(text)


def test_errors_are_redacted_before_they_are_truncated() -> None:
    def cut_password_at(limit: int) -> str:
        return " " * (limit - URL.index("ample")) + URL + " " * 2 * limit

    assert "Xq7" not in Invalid(cut_password_at(limits.REJECTION_CHARACTERS // 2)).message
    assert "Xq7" not in format_error_for_record(OSError(cut_password_at(ERROR_CHARACTERS)))
    assert "Xq7" not in str(_sanitize(f"redis://:{'Xq7' * 1000}@cache"))
    assert "Xq7" not in describe_error(OSError(cut_password_at(limits.MESSAGE_BYTES)))


def test_only_the_ends_of_a_large_rejection_are_searched(monkeypatch) -> None:
    """A search of the whole input held the GIL for seconds, and caused an election."""
    lengths = []

    def record_length(text: str) -> str:
        lengths.append(len(text))
        return redact(text)

    for module in ("base.redaction", "errors"):
        monkeypatch.setattr(f"heroctl_core.{module}.redact", record_length)
    assert "Xq7" not in Invalid(f"{URL} {'a=' * 500_000} {URL}").message
    assert max(lengths) <= 8000


def test_error_that_an_older_release_stored_is_redacted() -> None:
    run = TaskRun(1, 1, 1, TaskRunState.FAILED, error=URL)
    stored = TaskRecord("0 0 * * *", "UTC", 0, 0, runs=(run,)).to_bytes()
    assert TaskRecord.from_bytes(stored).runs[0].error == "postgres://(hidden)@db/shop"


def test_alerts_hide_what_an_older_release_recorded(tmp_path: Path) -> None:
    assert "Xq7" not in repr(RULES[0].build_alert("", AlertProblem("failed", URL), has_unit=False))
    path = tmp_path / "chat.json"
    alert = replace(TEST_ALERT, text=URL)
    save_alert_episodes(path, {alert.key: Episode(alert, 1, notified_ms=1)})
    assert "Xq7" not in load_alert_episodes(path)[alert.key].alert.text


def test_logged_exception_is_replaced_only_if_it_quotes_a_secret() -> None:
    error = RuntimeError("the export failed")
    assert redact_exception(error) is error
    error.__cause__ = ExceptionGroup("two attempts", [TimeoutError(), OSError(URL)])
    text = str(redact_exception(error))
    assert "OSError: postgres://(hidden)@db/shop" in text
    assert text.endswith("RuntimeError: the export failed")
