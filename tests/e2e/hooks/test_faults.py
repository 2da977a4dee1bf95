"""The data of `SnapshotHooks` on three members, under faults; see tests/harness/hook_faults."""

from __future__ import annotations

from pathlib import Path

from tests.harness.hook_faults.rounds import run_rounds

# tests/long/test_hook_faults.py runs the other rounds, and random orders.
ROUNDS = (
    "save_on_all_members",
    "save_periodically",
    # After a restore, a member would load even if it had not noticed that its data is lost.
    "empty_disk_during_save chunk",
    "lose_file_while_down",
    "lose_file_while_running",
    "restore_during_save serialize",
    "restore_during_save commit",
    "kill_during_save chunk",
    "restore_during_load",
    "race",
    "bootstrap_during_failing_load",
    "kill_survivor_before_it_saves",
    "restart_members",
)


def test_members_have_the_right_data_after_overlapping_faults(tmp_path: Path) -> None:
    run_rounds(tmp_path, 1, ROUNDS)


def test_restore_ends_a_save_that_was_running_during_the_snapshot(tmp_path: Path) -> None:
    run_rounds(tmp_path, 1, ["restore_unfinished_save commit"])
