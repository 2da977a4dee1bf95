"""Only listed modules test whether a copy is `ok`. tests/typing/copy_states.py has the types.

A recorded copy stays `ok` after it was found damaged, and mypy cannot object to that comparison.
"""

from __future__ import annotations

from tests.harness.paths import ROOT

# These derive the judged and the confirmed state, or accept only archives of those types.
ASSESSORS = {
    *(
        "services/backup_records/copy_states.py",
        "backup/health/safety.py",
        "backup/health/protection.py",
    ),
    *("backup/health/recovery_point.py", "backup/repair/rules.py", "server/metrics.py"),
}
# These write the records, or compare them with what is stored.
RECORD_KEEPERS = {
    *("services/backup_records/backup_records.py", "services/backup_records/failed_checks.py"),
    *("backup/runs/run.py", "backup/runs/upload.py", "backup/health/damage_recorder.py"),
    *("backup/inventory/destination_contents.py", "backup/inventory/destination_records.py"),
    *("backup/inventory/evicted.py", "backup/repair/replacement.py", "backup/repair/service.py"),
}
# These follow the uploads, or choose an object that they then read. Damage has its own alert.
UPLOAD_FOLLOWERS = {
    *("alerts/backup_rules.py", "node/monitoring/node_status.py", "backup/continuous/progress.py"),
    *("backup/health/restore_test_history.py", "backup/shared_directory.py"),
    *("node/doctor/stored_copies.py", "backup/storage/mount_point.py"),
}


def test_no_other_module_trusts_the_state_of_a_copy() -> None:
    package = ROOT / "heroctl_core"
    readers = {
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if "CopyState.OK" in path.read_text(encoding="utf-8")
    }
    advice = "Base a decision on find_good_locations, and a report on read_confirmed_archives."
    assert readers == ASSESSORS | RECORD_KEEPERS | UPLOAD_FOLLOWERS, advice
