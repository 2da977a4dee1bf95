"""Settings: the configuration of services, as JSON values under a name."""

from __future__ import annotations

from typing import Any

from ...base.quoting import as_text
from ...state.commands import Command, DeleteSetting, PutSetting, RevertSetting
from ...state.extensions import SETTINGS
from ...values.rows import Setting as Setting
from ...values.rows import Written
from ...values.value import value_of
from ..access_control.authorization import OPERATOR, Actor, check_right
from ..reads import Fields
from ..values import check_expect, check_new_name, decode_stored, json_bytes
from ..writes import writing
from .versions import Versioned


class Settings(Versioned[Setting]):
    """Puts, gets, lists and deletes settings. Any thread."""

    noun = right = "setting"
    table, deletion, value = SETTINGS, DeleteSetting, Setting
    reversion = RevertSetting
    collection = "settings"

    @staticmethod
    def put_command(name: str, value: Any, *, expect: int | None = None) -> Command:
        """The validated command, for submit and transactions."""
        check_new_name("setting", name)
        check_expect(expect)
        return PutSetting(name, json_bytes(f"value of setting {name}", value), expect)

    @writing
    def put(
        self,
        name: str,
        value: Any,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes a setting: a map, a list, a text, a number, true, false or None."""
        check_right(actor, "write", "setting", as_text(name))
        return self._write(self.put_command(name, value, expect=expect), actor, request_id)

    def of_row(self, name: str, fields: Fields) -> Setting:
        fields = {**fields, "name": name}
        decode_stored(fields, "value", is_map=False)
        return value_of(Setting, fields)
