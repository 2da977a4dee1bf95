"""Job definitions, which are named, free-form specs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ...base.quoting import as_text
from ...state.commands import Command, DeleteJob, PutJob, PutJobStatus, RevertJob
from ...values.rows import Job as Job
from ...values.rows import Written
from ...values.value import build_row_value
from ..access_control.authorization import OPERATOR, Actor, check_permission
from ..reads import Fields
from ..values import (
    check_name,
    check_new_name,
    decode_stored_field,
    encode_json_map,
    validate_expected_revision,
    validate_labels,
)
from ..writes import document_write
from .versions import Versioned


def is_missing_replicas(fields: Fields) -> bool:
    """Return whether a job's status reports fewer `running` than its spec's `replicas`."""
    if "status" not in fields:
        return False
    decoded = dict(fields)
    for name in ("spec", "status"):
        decode_stored_field(decoded, name, is_map=True)
    running, desired = decoded["status"].get("running"), decoded["spec"].get("replicas")
    return type(running) is int and type(desired) is int and running < desired


class Jobs(Versioned[Job], kind="job"):
    """Job definitions. A job that an ingress route uses cannot be deleted. Thread-safe."""

    deletion, value = DeleteJob, Job
    reversion = RevertJob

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
        return PutJob(name, encode_json_map(f"spec of job {name}", spec), labels, expect)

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
        return PutJobStatus(name, encode_json_map(f"status of job {name}", status))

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

    def build_value(self, name: str, fields: Fields) -> Job:
        """Build the job called `name` from the decoded `fields` of its row."""
        fields["name"] = name
        decode_stored_field(fields, "spec", is_map=True)
        if "status" in fields:
            decode_stored_field(fields, "status", is_map=True)
        return build_row_value(Job, fields)
