"""Codes decide for this release, and the wording of messages only where there is no code."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core import Job, NotApplied, NotFound, parse_problem
from heroctl_core.backup.health.recovery_point import UNKNOWN_TEXT, RecoveryPoint
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.recorded_phrases import (
    BACKUP_OBSTACLES,
    NO_RECOVERY_POINT,
    OTHER_NODE_STEP,
    READY_VERSION,
    is_error_of,
    split_operation_number,
)
from heroctl_core.client.wire import parse_error_response
from heroctl_core.errors import StorageUnavailable
from heroctl_core.orchestration.scheduler.progress import _describe_replica
from heroctl_core.server.route import Router
from heroctl_core.server.status import _PAUSED_WARNING, _REHEARSAL_WARNING, get_member_warnings
from heroctl_core.server.wire import build_problem_document
from heroctl_core.services.access_control.authorization import Actor
from heroctl_core.values.jobs.status import derive_status
from tests.harness.backups.restore_plans import plan


def test_unknown_route_is_recognized_whatever_the_message_says() -> None:
    """The client must not mistake a missing route for a missing resource."""
    with pytest.raises(NotFound) as raised:
        Router([]).find_route("GET", "/v1/a%20b")
    problem = {**build_problem_document(raised.value), "detail": "reworded"}
    assert parse_problem(problem)._unknown_route == "GET /v1/a b"


def test_call_in_a_transaction_on_a_released_node_is_not_applied() -> None:
    """The same request succeeds after the upgrade, so it is not the caller's mistake."""
    detail = "operation 2: action is 'call'; allowed: put, delete, expect"
    body = json.dumps({"reason": "invalid", "detail": detail}).encode()
    error = parse_error_response(Mock(status=422), body)
    assert isinstance(error, NotApplied) and error.hint == "upgrade every member"


def test_operation_number_is_split_from_a_rejection() -> None:
    """Only a number at the start counts, because the rest may quote the caller's input."""
    assert split_operation_number("operation 12: no") == (12, "no")
    assert split_operation_number("job operation 1: no") == (None, "job operation 1: no")


def test_storage_error_begins_with_its_destination(tmp_path: Path) -> None:
    """Pruning recognizes a recorded error by that name, and other texts leave it out."""
    with pytest.raises(StorageUnavailable) as raised:
        DirectoryStorage("far", tmp_path / "gone").head("object")
    error = raised.value
    assert is_error_of("far", error.message)
    assert not is_error_of("fa", error.message)
    assert error._describe_at("far") == f"directory {tmp_path / 'gone'} does not exist"
    assert error._describe_at("near") == error.message


@pytest.mark.parametrize(("revision", "is_counted"), [(3, False), (12, False), (20, True)])
def test_replica_count_after_a_restore_ignores_the_message(revision: int, is_counted: bool) -> None:
    """The count is unknown for a held job, and for a job whose status came out of the backup."""
    job = Job("web", {}, {}, 1, revision, 0, 0, status_revision=15 if is_counted else 4)
    status = derive_status(job, restored_revision=10)
    assert replace(status, message="reworded").is_counted is is_counted


@pytest.mark.parametrize("warning", [_PAUSED_WARNING, _REHEARSAL_WARNING])
def test_warning_about_suspended_backups_keeps_its_released_words(warning: str) -> None:
    assert any(phrase in warning for phrase in BACKUP_OBSTACLES)


def test_count_of_hidden_warnings_keeps_its_released_words() -> None:
    (warning,) = get_member_warnings(Mock(warnings=("private",)), Actor("nobody"))
    assert any(phrase in warning for phrase in BACKUP_OBSTACLES)


def test_step_on_another_node_keeps_its_released_words() -> None:
    matches = filter(None, map(OTHER_NODE_STEP.fullmatch, plan().next_steps))
    assert [match[1] for match in matches] == ["node-2", "node-3"]


def test_ready_replica_keeps_its_released_words() -> None:
    replica = Mock(version="v1", is_ready=True, warning="")
    seen = Mock(machines={"m1": Mock()}, replicas={"m1": replica})
    assert _describe_replica("m1", "v1", seen) == READY_VERSION.format("v1")


def test_missing_recovery_point_keeps_its_released_words() -> None:
    assert UNKNOWN_TEXT.startswith(NO_RECOVERY_POINT)
    disabled = RecoveryPoint(seconds=None, is_offsite=False, enable_hint="enable them")
    assert disabled.text.startswith(NO_RECOVERY_POINT)
