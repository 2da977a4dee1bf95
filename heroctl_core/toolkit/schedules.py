"""Validate and describe the schedules of tasks and backups."""

from ..base.schedule import Schedule, find_cron_error
from ..values.tasks import DEFAULT_BACKOFF_S, DEFAULT_GRACE_S

__all__ = ["DEFAULT_BACKOFF_S", "DEFAULT_GRACE_S", "Schedule", "find_cron_error"]
