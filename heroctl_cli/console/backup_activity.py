"""The state of the latest backup run and restore test, whether manual or scheduled."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from heroctl_core.base.clock import rfc3339
from heroctl_core.responses.backup_waits import has_run_ended
from heroctl_core.responses.backups import BackupRunJson, RestoreTestJson, RestoreTestListJson

from .page import StatusBadge
from .recovery import VERDICTS

_BACKUP: Final = "Last backup"
_TEST: Final = "Last restore test"
_RUNNING: Final = StatusBadge("none", "Running", "wait")
_FAILED: Final = StatusBadge("bad", "failed")
_UNKNOWN: Final = StatusBadge("warn", "unknown")
_NO_RESULT: Final = "no result is recorded; its node may have stopped or lost the quorum"


@dataclass(frozen=True, slots=True)
class Activity:
    """A backup run or a restore test. `reason` explains any state other than a success."""

    name: str
    state: StatusBadge
    started_at: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class BackupActivity:
    """The latest backup run and the latest restore test, if there are any."""

    run: Activity | None = None
    test: Activity | None = None

    @property
    def failure(self) -> str:
        """The sentence that replaces the page's summary if the latest run has failed, or ""."""
        return "The last backup failed." if self.run and self.run.state == _FAILED else ""


def summarize_activity(
    runs: Sequence[BackupRunJson], tests: RestoreTestListJson | None, seen_test: str = ""
) -> BackupActivity:
    """Summarize the newest of `runs` and of `tests`, which list the newest first.

    `seen_test` is the name of the last restore test that was seen running.
    """
    return BackupActivity(
        _summarize_run(runs[0]) if runs else None,
        _summarize_tests(tests, seen_test) if tests else None,
    )


def _summarize_run(run: BackupRunJson) -> Activity:
    state, reason = _judge_run(run)
    return Activity(_BACKUP, state, run["started_at"], reason)


def _judge_run(run: BackupRunJson) -> tuple[StatusBadge, str]:
    """Return a run's state and its reason. It is done only if `heroctl backup run` exits with 0."""
    if run["state"] == "failed":
        return _FAILED, run["error"] or ""
    if run["state"] == "abandoned":
        return StatusBadge("warn", "abandoned"), run["error"] or "the leader has changed"
    if not has_run_ended(run):
        return (
            (StatusBadge("warn", "stalled"), run["stalled"]) if run["stalled"] else (_RUNNING, "")
        )
    problems = [
        f"not stored at {name}: {(copy['error'] or copy['state']).removeprefix(f'{name}: ')}"
        for name, copy in run["copies"].items()
        if copy["state"] != "ok"
    ]
    if not run["copies"]:
        problems.append("no copy of it is recorded")
    warning = run.get("warning") or run["error"] or run.get("missing_data")
    reason = "; ".join(filter(None, [*problems, warning]))
    if problems or run.get("missing_data"):
        return StatusBadge("warn", "incomplete"), reason
    return StatusBadge("warn" if warning else "ok", "done"), reason


def _summarize_tests(tests: RestoreTestListJson, seen_test: str) -> Activity | None:
    running = tests["running"]
    if running and all(test["name"] != running for test in tests["items"]):
        return Activity(_TEST, _RUNNING, rfc3339(int(running)))  # A test is named by its start.
    # Only its node knows of a running test. An earlier verdict must not pass for its result.
    if seen_test and all(int(test["name"]) < int(seen_test) for test in tests["items"]):
        return Activity(_TEST, _UNKNOWN, rfc3339(int(seen_test)), _NO_RESULT)
    if not tests["items"]:
        return None
    test = tests["items"][0]
    return Activity(_TEST, VERDICTS[test["verdict"]], test["started_at"], _explain_verdict(test))


def _explain_verdict(test: RestoreTestJson) -> str:
    failed = (f"{each['name']}: {each['told']}" for each in test["checks"] if not each["passed"])
    return test["error"] or "; ".join(failed)
