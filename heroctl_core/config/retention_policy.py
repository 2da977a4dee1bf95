"""The retention policy, as `backup:` configures it and as a snapshot's manifest stores it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, field, fields
from typing import Any

from ..base.deferred import dataclass
from ..errors import ConfigError
from .model import Backup, Keep


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """The rules that decide which backups are kept.

    Attributes:
        retention_days: The number of days for which every snapshot is kept.
        keep_at_least: The minimum number of snapshots to keep, regardless of age.
        keep: The daily, weekly, monthly and yearly snapshots that are also kept.
        changes_days: The point-in-time recovery window in days, or 0 without continuous backup.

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
    def from_config(cls, block: Backup) -> RetentionPolicy:
        """Return the policy that a `backup:` block configures.

        Args:
            block: The `backup` attribute of a `Config`.
        """
        days = block.continuous.keep_days if block.continuous else 0
        return cls(block.retention_days, block.keep_at_least, block.keep, days)

    @classmethod
    def parse(cls, stored: object) -> RetentionPolicy:
        """Build a policy from its `dataclasses.asdict` form, ignoring unknown keys.

        Args:
            stored: The mapping to read.

        Returns:
            The retention policy.

        Raises:
            ValueError: A key is missing or has an invalid value.
        """
        if not isinstance(stored, Mapping) or not isinstance(stored.get("keep"), Mapping):
            raise ValueError("the stored retention policy must be a map that contains a keep map")
        return cls(
            _read_count(stored, "retention_days", minimum=1),
            _read_count(stored, "keep_at_least", minimum=1),
            Keep(*(_read_count(stored["keep"], period.name) for period in fields(Keep))),
            _read_count(stored, "changes_days"),
        )

    @property
    def days(self) -> int:
        """The number of days for which every snapshot is kept.

        This covers the point-in-time recovery window. Otherwise a restore would have to replay the
        changes of the whole window.
        """
        return max(self.retention_days, self.changes_days)

    def union(self, other: RetentionPolicy) -> RetentionPolicy:
        """Return the policy that keeps every backup that either policy keeps.

        Args:
            other: The policy to combine with this one.
        """
        return RetentionPolicy(
            max(self.retention_days, other.retention_days),
            max(self.keep_at_least, other.keep_at_least),
            Keep(*map(max, astuple(self.keep), astuple(other.keep))),
            max(self.changes_days, other.changes_days),
        )


def _read_count(stored: Mapping[str, Any], key: str, minimum: int = 0) -> int:
    value = stored.get(key)
    if type(value) is not int or not minimum <= value < 2**63:
        raise ValueError(f"{key} in the retention policy must be an integer of at least {minimum}")
    return value
