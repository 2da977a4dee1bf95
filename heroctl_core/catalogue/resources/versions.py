"""What jobs, secrets and settings have beyond other resources: former versions, to look at and go
back to."""

from __future__ import annotations

import builtins
from typing import ClassVar

from ...base.codec import unpack
from ...base.quoting import as_text, quote
from ...errors import CommandRejected
from ...state import commands as c
from ...state.commands import Command
from ...state.versions import HISTORY
from ...values.rows import Written
from ...values.value import V
from ..access_control.authorization import OPERATOR, Actor
from ..reads import Consistency, Fields, reading
from ..values import check_expect, check_name, invalid
from ..writes import writing
from .base import Resource


class Versioned(Resource[V]):
    """A kind whose rows keep their last versions. Any thread."""

    reversion: ClassVar[type[c.RevertJob | c.RevertSecret | c.RevertSetting]]

    @reading
    def get(
        self,
        name: str,
        *,
        version: int | None = None,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> V:
        """The one of that name, as it is or as it was in a former version; CommandRejected
        not_found."""
        return self.of_row(name, self._version(name, version, consistency, actor))

    @reading
    def history(
        self, name: str, *, consistency: Consistency = "linearizable", actor: Actor = OPERATOR
    ) -> builtins.list[V]:
        """The versions that are kept, the present one first. Secrets are without their values."""
        fields = self._row(name, consistency, actor)
        return [self.of_row(name, each) for each in _versions(fields)]

    def revert_command(
        self, name: str, *, to: int | None = None, expect: int | None = None
    ) -> Command:
        """The validated command, for submit; without `expect` it goes back from what this node has
        now."""
        check_name(self.noun, name)
        check_expect(expect)
        if to is not None and (type(to) is not int or to < 1):
            raise invalid(f"version is {quote(to)}, not a number from 1")
        if expect is None and (row := self._reader.find(self.table, name, "stale")) is not None:
            expect = row["revision"]
        return self.reversion(name, to, expect)

    @writing
    def revert(
        self,
        name: str,
        *,
        to: int | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes a former version again, as a new one: that number, or the one before. Conflict
        when somebody else writes at the same moment: two who go back must not go back twice."""
        self._check("write", name, expect, actor)
        if expect is None:
            self._reader.barrier("linearizable")
        return self._write(self.revert_command(name, to=to, expect=expect), actor, request_id)

    def _version(
        self, name: str, version: int | None, consistency: Consistency, actor: Actor
    ) -> Fields:
        fields = self._row(name, consistency, actor)
        if version is None:
            return fields
        for each in _versions(fields):
            if each["version"] == version:
                return each
        missing = as_text(version)
        raise CommandRejected("not_found", f"{self.noun} {name} has no version {missing} any more")


def _versions(fields: Fields) -> builtins.list[Fields]:
    """The fields of each version, the newest first."""
    former = [unpack(data) for data in reversed(fields.get(HISTORY, []))]
    return [fields, *({"created_ms": fields["created_ms"], **each} for each in former)]
