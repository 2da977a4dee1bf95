"""The retention policy, as `backup:` configures it and as a snapshot's manifest stores it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, field, fields
from typing import Any

from ..errors import ConfigError
from .model import Backup, Keep


@dataclass(frozen=True, slots=True)
class Policy:
    """Which backups to keep. `changes_days` is the window of point-in-time recovery, 0 without
    continuous backup.

    Raises:
        ConfigError: The policy would keep nothing.
    """

    retention_days: int
    keep_at_least: int
    keep: Keep = field(default_factory=Keep)
    changes_days: int = 0

    def __post_init__(self) -> None:
        if self.retention_days < 1 or self.keep_at_least < 1:
            raise ConfigError(
                f"retention_days {self.retention_days} and keep_at_least {self.keep_at_least} would"
                " delete every backup; allowed: 1 or more"
            )

    @classmethod
    def of(cls, block: Backup) -> Policy:
        """Return the policy that `backup:` configures."""
        days = block.continuous.keep_days if block.continuous else 0
        return cls(block.retention_days, block.keep_at_least, block.keep, days)

    @classmethod
    def parse(cls, stored: object) -> Policy:
        """Read the form that `dataclasses.asdict` gives a policy, ignoring unknown keys.

        Raises:
            ValueError: A key is missing or has an invalid value.
        """
        if not isinstance(stored, Mapping) or not isinstance(stored.get("keep"), Mapping):
            raise ValueError("retention is not a policy")
        return cls(
            _read_count(stored, "retention_days", least=1),
            _read_count(stored, "keep_at_least", least=1),
            Keep(*(_read_count(stored["keep"], period.name) for period in fields(Keep))),
            _read_count(stored, "changes_days"),
        )

    @property
    def days(self) -> int:
        """How long every snapshot is kept. This covers the window of point-in-time recovery, or a
        restore would have to replay the changes of the whole window."""
        return max(self.retention_days, self.changes_days)

    def union(self, other: Policy) -> Policy:
        """Return the policy that keeps whatever either policy keeps."""
        return Policy(
            max(self.retention_days, other.retention_days),
            max(self.keep_at_least, other.keep_at_least),
            Keep(*map(max, astuple(self.keep), astuple(other.keep))),
            max(self.changes_days, other.changes_days),
        )


def _read_count(stored: Mapping[str, Any], key: str, least: int = 0) -> int:
    value = stored.get(key)
    if type(value) is not int or not least <= value < 2**63:
        raise ValueError(f"{key} of retention is not a number of at least {least}")
    return value
