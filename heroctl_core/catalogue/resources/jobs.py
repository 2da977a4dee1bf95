"""Declared jobs: free-form specs under a name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ...base.quoting import as_text
from ...state.commands import Command, DeleteJob, PutJob, PutJobStatus, RevertJob
from ...values.rows import Job as Job
from ...values.rows import Written
from ...values.value import value_of
from ..access_control.authorization import OPERATOR, Actor, check_right
from ..reads import Fields
from ..values import (
    check_expect,
    check_name,
    check_new_name,
    decode_stored,
    json_map_bytes,
    labels_of,
)
from ..writes import writing
from .versions import Versioned


def lacks_copies(fields: Fields) -> bool:
    """Whether the status of a row tells fewer copies as `running` than its spec wants as
    `replicas`."""
    if "status" not in fields:
        return False
    decoded = dict(fields)
    for name in ("spec", "status"):
        decode_stored(decoded, name, is_map=True)
    running, wanted = decoded["status"].get("running"), decoded["spec"].get("replicas")
    return type(running) is int and type(wanted) is int and running < wanted


class Jobs(Versioned[Job]):
    """Puts, gets, lists and deletes jobs; one that an ingress points at stays. Any thread."""

    noun = right = "job"
    table, deletion, value = "jobs", DeleteJob, Job
    reversion = RevertJob
    collection = "jobs"

    @staticmethod
    def put_command(
        name: str,
        spec: Mapping[str, Any],
        *,
        labels: Mapping[str, str] | None = None,
        expect: int | None = None,
    ) -> Command:
        """The validated command, for submit and transactions."""
        check_new_name("job", name)
        check_expect(expect)
        labels = labels_of(f"job {name}", labels)
        return PutJob(name, json_map_bytes(f"spec of job {name}", spec), labels, expect)

    @writing
    def put(
        self,
        name: str,
        spec: Mapping[str, Any],
        *,
        labels: Mapping[str, str] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes a job: its whole spec and labels, in place of what was there."""
        check_right(actor, "write", "job", as_text(name))
        command = self.put_command(name, spec, labels=labels, expect=expect)
        return self._write(command, actor, request_id)

    @staticmethod
    def status_command(name: str, status: Mapping[str, Any]) -> Command:
        """The validated command, for submit."""
        check_name("job", name)
        return PutJobStatus(name, json_map_bytes(f"status of job {name}", status))

    @writing
    def put_status(
        self,
        name: str,
        status: Mapping[str, Any],
        *,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes what was observed of a job, in place of what was there. The job's own revision
        stays: who changes the spec meets no conflict because of it."""
        check_right(actor, "status", "job", as_text(name))
        return self._write(self.status_command(name, status), actor, request_id)

    def of_row(self, name: str, fields: Fields) -> Job:
        fields["name"] = name
        decode_stored(fields, "spec", is_map=True)
        if "status" in fields:
            decode_stored(fields, "status", is_map=True)
        return value_of(Job, fields)
