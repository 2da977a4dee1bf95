"""Job definitions, which are named, free-form specs."""

from __future__ import annotations

import builtins
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from ...base.codec import pack, unpack
from ...base.quoting import as_text
from ...state.commands import Command, DeleteJob, PutJob, PutJobStatus, RevertJob
from ...values.rows import Job as Job
from ...values.rows import Written
from ..access_control.authorization import OPERATOR, Actor, check_permission
from ..backup_records.declarations import RESTORED
from ..backup_records.milestones import find_milestone
from ..reads import LOCAL, Fields
from ..values import (
    build_stored_value,
    check_name,
    check_new_name,
    decode_stored_field,
    encode_json_map,
    validate_expected_revision,
    validate_labels,
)
from ..writes import document_write
from .versions import Versioned

if TYPE_CHECKING:
    from ...state.view import View
    from ...values.jobs.status import JobStatus

# An encoded spec or row without these bytes is not that of a job with `run_by: heroctl`.
_RUN_BY_HEROCTL: Final = pack("run_by") + pack("heroctl")
_ROWS_SCANNED_PER_MS: Final = 50  # This keeps the scans to a few percent of a core at most.


def is_missing_replicas(fields: Fields) -> bool:
    """Return whether a job's status reports fewer `running` than its spec's `replicas`."""
    if "status" not in fields:
        return False
    decoded = dict(fields)
    for name in ("spec", "status"):
        decode_stored_field(decoded, name, is_map=True)
    running = decoded["status"].get("running")
    desired = decoded["spec"].get("replicas")
    return type(running) is int and type(desired) is int and running < desired


def _find_candidate_rows(view: View) -> list[tuple[str, bytes]]:
    """Return the name and row of each job that may have `run_by: heroctl`, sorting only those."""
    rows = (item for part in view.tables["jobs"].parts for item in part.items())
    # `in` is slower, because it first tries to treat its operand as an integer.
    return sorted(item for item in rows if item[1].find(_RUN_BY_HEROCTL) >= 0)


def has_managed_jobs(view: View) -> bool:
    """Return whether `view` has a job with `run_by: heroctl`."""
    specs = (unpack(row)["spec"] for _, row in _find_candidate_rows(view))
    return any(_RUN_BY_HEROCTL in spec for spec in specs)


def _check_managed_spec(name: str, encoded: bytes) -> None:
    """Raise Invalid if an encoded spec has `run_by: heroctl` but cannot run."""
    if _RUN_BY_HEROCTL in encoded:
        from ...values.jobs.spec import is_run_by_heroctl, parse_job_spec

        if is_run_by_heroctl(spec := unpack(encoded)):
            parse_job_spec(name, spec)


class Jobs(Versioned[Job], kind="job"):
    """Job definitions. A job that an ingress route uses cannot be deleted. Thread-safe."""

    _deletion = DeleteJob
    _value = Job
    _reversion = RevertJob
    # The table's fingerprint and the time at the last scan, and the jobs that it found, by row.
    _last_scan: tuple[int, int, Mapping[tuple[str, bytes], Job]] = (0, 0, {})

    @staticmethod
    def put_command(
        name: str,
        spec: Mapping[str, Any],
        *,
        labels: Mapping[str, str] | None = None,
        expect: int | None = None,
    ) -> Command:
        """Build the command that writes a job, for `submit` or `transaction`.

        Args:
            name: The name of the job.
            spec: Any mapping that JSON can represent.
            labels: Labels for selecting the job in lists.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_new_name("job", name)
        validate_expected_revision(expect)
        labels = validate_labels(f"job {name}", labels)
        encoded = encode_json_map(f"spec of job {name}", spec)
        _check_managed_spec(name, encoded)
        return PutJob(name, encoded, labels, expect)._mark_checked(encoded)

    def _check_reverted_version(self, name: str, fields: Fields) -> None:
        _check_managed_spec(name, fields["spec"])  # An old version may have any spec.

    @document_write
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
        """Create a job, or replace its whole spec and its labels.

        Args:
            name: The name of the job.
            spec: Any mapping that JSON can represent.
            labels: Labels for selecting the job in lists.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "write", "job", as_text(name))
        command = self.put_command(name, spec, labels=labels, expect=expect)
        return self._write(command, actor, request_id)

    @staticmethod
    def status_command(name: str, status: Mapping[str, Any]) -> Command:
        """Build the command that writes a job's status, for use with `submit`.

        Args:
            name: The name of the job.
            status: Any mapping that JSON can represent.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_name("job", name)
        encoded = encode_json_map(f"status of job {name}", status)
        return PutJobStatus(name, encoded)._mark_checked(encoded)

    @document_write
    def put_status(
        self,
        name: str,
        status: Mapping[str, Any],
        *,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Replace the observed status of a job.

        The job's own revision does not change, so this never conflicts with an update of the spec.

        Args:
            name: The name of the job.
            status: Any mapping that JSON can represent.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "status", "job", as_text(name))
        return self._write(self.status_command(name, status), actor, request_id)

    def _list_managed(self) -> builtins.list[Job]:
        """Return the jobs with `run_by: heroctl` from this node's local state. For internal use.

        The scheduler and the alerts poll this. A large table without such jobs is therefore scanned
        less often, so its first one may appear late: by a second for every 50,000 jobs.
        """
        known_fingerprint, scanned_ms, jobs = self._last_scan
        fingerprint = self._reader.fingerprint(self._table)
        now_ms = self._reader.clock_ms()
        pause_ms = 0 if jobs else self._reader.count(self._table) // _ROWS_SCANNED_PER_MS
        if fingerprint != known_fingerprint and abs(now_ms - scanned_ms) >= pause_ms:
            candidates = _find_candidate_rows(self._reader.view(LOCAL))
            jobs = {row: jobs.get(row) or self._decode_row(*row) for row in candidates}
            self._last_scan = fingerprint, now_ms, jobs
        return [job for job in jobs.values() if job.spec.get("run_by") == "heroctl"]

    def _list_managed_statuses(self) -> Mapping[str, JobStatus]:
        """Return the status of each job in `list_managed`, by name. For internal use."""
        if not (jobs := self._list_managed()):
            return {}
        from ...values.jobs.status import derive_status

        restored_revision = find_milestone(self._reader.view(LOCAL), RESTORED)
        return {job.name: derive_status(job, restored_revision) for job in jobs}

    def _build_value(self, name: str, fields: Fields) -> Job:
        fields["name"] = name
        return build_stored_value(Job, fields)
