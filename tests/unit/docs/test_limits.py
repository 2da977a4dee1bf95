"""Check that the figures in docs/reference/limits.md are those of the code."""

from __future__ import annotations

import importlib
import re

import pytest

from heroctl_core import limits
from heroctl_core.base.shares import exceeds_share
from tests.harness.paths import ROOT

PAGE = (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8")
UNITS = {
    "KiB": 2**10,
    "MiB": 2**20,
    "GiB": 2**30,
    "MB": 10**6,
    "minutes": 60,
    "hours": 3600,
    "days": 86_400,
    "%": 0.01,
}
# "UTF-8" and "gets 401" are not figures.
FIGURE = re.compile(rf"(?<![\w-])(?<!gets )(\d+(?:,\d{{3}})*) ?({'|'.join(UNITS)})?")
# The first two cells of a table row that is not a header.
ROW = re.compile(r"^\| (.+?) \| (.+?) \|.*\n(?!\|-)", re.MULTILINE)

# The constants behind the figures of each table row, in order.
CONSTANTS_BY_SUBJECT = {
    "A name": "NAME_BYTES",
    "A row, such as a job, secret, setting or policy": "ROW_BYTES NESTING",
    "A transaction": "TRANSACTION_OPERATIONS ENTRY_BYTES",
    "A deletion by prefix": "PREFIX_ROWS PREFIX_BYTES",
    "The state": "ROWS STATE_BYTES",
    "Locks": "LOCKS SEMAPHORE_SLOTS HOLD_NOTE_BYTES",
    "Scheduled tasks": "TASKS TASK_RETRIES CRON_BYTES",
    "Extensions": "ARCHIVE_EXTENSIONS RESULT_BYTES state.saved_copy.DATA_BYTES",
    "Metrics": (
        "METRIC_SERIES state.metrics.LABEL_BYTES METRIC_SAMPLES METRIC_WINDOW_MS "
        "state.metrics.BLOCK_MS"
    ),
    "The policies of one token": "TOKEN_RULES",
    "A label selector": "SELECTOR_TERMS",
    "An input file": "TEXT_BYTES KEY_FILE_BYTES",
    "An HTTP request body": "API_BODY_BYTES",
    "`/v1/batch`": "BATCH_WRITES BATCH_BYTES",
    "`/v1/read`, `/v1/check`": "API_OPERATIONS",
    "`/v1/values`": "VALUE_PREFIXES VALUE_PREFIXES",
    "Earlier versions of a job, secret or setting": "HISTORY_VERSIONS HISTORY_BYTES",
    "Outcomes of writes, for safe retries": "REQUEST_AGE_MS REQUEST_IDS RESULTS_BYTES",
    "Changes, for a watch that resumes": "WATCH_EVENTS WATCH_BYTES",
    "Audit log": "AUDIT_ROWS AUDIT_BYTES",
    "Metric samples": "METRIC_WINDOW_MS",
    "Records of backup runs, snapshots and restore tests": "BACKUP_RECORDS",
    "Removed members, and revoked certificates": "raft.members.membership.KEPT_REMOVED",
    "A replica's output": "OUTPUT_BYTES orchestration.drivers.interface.LOG_LIMIT_BYTES",
    "Requests of one token": "API_REQUESTS_PER_S",
    "Requests without a valid token": "API_UNAUTHENTICATED_PER_S",
    "Connections": "API_CONNECTIONS RESERVED_FILES",
    "Watches": "WATCHERS WATCH_QUEUE WATCH_BURST",
    "Long lists": "server.http.lists.LIST_STREAMS",
    "First loads of caches": "INITIAL_SYNCS",
    "Snapshot transfers over TCP": "server.http.transfers._SPOOLED_MAX",
    "A request on a node": "raft.interface.READ_TIMEOUT_S raft.interface.WRITE_TIMEOUT_S",
    "A call of `Client`, with its retries": "client.retry.REQUEST_TIMEOUT_S",
    "A response to the command line": "FAIL_FAST_TIMEOUT_S",
    "A leader, for `heroctl cluster` commands": "raft.requests.admin_requests.ADMIN_TIMEOUT_S",
    "A client, while a node saves or restores a snapshot": "TRANSFER_TIMEOUT_S",
    "An idle HTTP connection": "server.http.connection._IDLE_TIMEOUT_S",
    "A stalled HTTP client": (
        "server.http.connection._BODY_TIMEOUT_S server.http.listeners._UNREAD_TIMEOUT_MS"
    ),
}
# The same for paragraphs, by their first words.
CONSTANTS_BY_PARAGRAPH = {
    "A cluster holds": "ROWS STATE_BYTES ROW_BYTES",
    "A page of a list": "server.pages.PAGE_ITEMS server.pages.PAGE_BYTES EVENT_BYTES",
    "The alert `limit_nearly_reached`": "alerts.limit_rules.WARNING_FRACTION",
    "A node with at least": (
        "alerts.capacity.SMALL_STATE_BYTES state.sizing.RESERVE_BYTES "
        "alerts.limit_rules.WARNING_FRACTION"
    ),
    "The whole cluster": "HEARTBEAT_NODES OUTPUT_REQUESTS LOCK_WAITERS",
}


def parse_figures(text: str) -> list[float]:
    """Return the figures of a text, with sizes in bytes and times in seconds."""
    return [
        int(number.replace(",", "")) * UNITS.get(unit, 1) for number, unit in FIGURE.findall(text)
    ]


def read_constant(name: str) -> float:
    """Return the value of `NAME` in limits.py, or of `module.NAME`, with times in seconds."""
    module, _, constant = name.rpartition(".")
    value = float(getattr(importlib.import_module(f"heroctl_core.{module or 'limits'}"), constant))
    return value / 1000 if name.endswith("_MS") else value


def read_paragraph(start: str, page: str = PAGE) -> str:
    return page[page.index(start) :].partition("\n\n")[0]


@pytest.mark.parametrize(("subject", "names"), CONSTANTS_BY_SUBJECT.items())
def test_table_row_matches_the_code(subject: str, names: str) -> None:
    cell = dict(ROW.findall(PAGE))[subject]
    assert parse_figures(cell) == [read_constant(name) for name in names.split()]


@pytest.mark.parametrize(("start", "names"), CONSTANTS_BY_PARAGRAPH.items())
def test_paragraph_matches_the_code(start: str, names: str) -> None:
    assert parse_figures(read_paragraph(start)) == [read_constant(name) for name in names.split()]


def test_every_table_row_is_checked() -> None:
    assert sorted(subject for subject, _ in ROW.findall(PAGE)) == sorted(CONSTANTS_BY_SUBJECT)


def test_one_token_gets_the_documented_number_of_locks() -> None:
    total = limits.LOCKS
    share = next(own for own in range(total) if exceeds_share(own, total - own, total))
    assert parse_figures(read_paragraph("One token can use")) == [share]


def test_limits_on_the_backups_pages_match_the_code() -> None:
    page = (ROOT / "docs/how-to/backups.md").read_text(encoding="utf-8")
    reference = (ROOT / "docs/reference/backups.md").read_text(encoding="utf-8")
    rounds_per_day = UNITS["days"] / read_constant("backup.repair.verification.READ_INTERVAL_S")
    assert parse_figures(read_paragraph("The verification reads at most", reference)) == [
        rounds_per_day * read_constant("backup.repair.verification.ROUND_REQUESTS"),
        rounds_per_day * read_constant("backup.repair.verification.ROUND_BYTES"),
    ]
    assert parse_figures(read_paragraph("While a destination is", page)) == [limits.SPOOL_BYTES]


def test_units_are_converted() -> None:
    assert parse_figures("192 KiB of UTF-8, 7 days, 10,000, 30 s") == [196_608, 604_800, 10_000, 30]
