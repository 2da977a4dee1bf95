"""Settings, which store the configuration of services as named JSON values."""

from __future__ import annotations

from typing import Any

from ...base.quoting import as_text
from ...state.commands import (
    Command,
    DeletePrefixOfSettings,
    DeleteSetting,
    PutSetting,
    RevertSetting,
)
from ...values.rows import Setting, Written, unwrap_setting
from ...values.value import D
from ..access_control.authorization import OPERATOR, Actor
from ..access_control.command_permissions import check_write_permission
from ..reads import Consistency, Fields, document_read
from ..values import (
    build_stored_value,
    check_new_name,
    encode_json,
    validate_expected_revision,
)
from ..writes import document_write
from .prefixes import PrefixDeletable


class Settings(PrefixDeletable[Setting], kind="setting"):
    """Configuration values: put, get, list and delete them. Thread-safe."""

    _deletion = DeleteSetting
    _prefix_deletion = DeletePrefixOfSettings
    _value = Setting
    _reversion = RevertSetting

    @document_read
    def get_value(
        self,
        name: str,
        default: D,
        *,
        consistency: Consistency = "linearizable",
        actor: Actor = OPERATOR,
    ) -> Any | D:
        """Return the plain value of a setting, or `default` if the setting does not exist.

        Args:
            name: The name of the setting.
            default: The result if it does not exist. A stored null is returned as None.
            consistency: "linearizable", or "stale" to read the node's local state.
            actor: The caller whose permissions are checked.

        Raises:
            HeroctlError: The stored value cannot be decoded.
        """
        setting = self.get(name, default=None, consistency=consistency, actor=actor)
        return unwrap_setting(setting, default)

    @staticmethod
    def put_command(name: str, value: Any, *, expect: int | None = None) -> Command:
        """Build the command that writes a setting, for `submit` or `transaction`.

        Args:
            name: The name of the setting.
            value: Any value that JSON can represent, including None.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_new_name("setting", name)
        validate_expected_revision(expect)
        encoded = encode_json(f"value of setting {name}", value)
        return PutSetting(name, encoded, expect)._mark_checked(encoded)

    @document_write
    def put(
        self,
        name: str,
        value: Any,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Create or replace a setting.

        Args:
            name: The name of the setting.
            value: Any value that JSON can represent, including None.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_write_permission(actor, "write", "setting", as_text(name))
        return self._write(self.put_command(name, value, expect=expect), actor, request_id)

    def _build_value(self, name: str, fields: Fields) -> Setting:
        return build_stored_value(Setting, {**fields, "name": name})
