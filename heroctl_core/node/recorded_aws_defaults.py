"""aws.json, from which local commands learn what the node's AWS variables and profile say.

An operator's shell may have neither. A command, or the recovery kit that it writes, would then look
for a bucket of the same name at AWS. The file has no credentials.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from ..config.aws_defaults import AwsDefaults
from ..config.model import Backup
from ..errors import Damaged, HeroctlError
from ..raft.datadir.checks import AWS_DEFAULTS_FILE
from ..raft.datadir.identity import read_json, write_json

_REWRITE_HINT: Final = "the node writes it again when it starts"
_CREDENTIAL_VARIABLES: Final = ("AWS_ACCESS_", "AWS_SECRET_", "AWS_SESSION_", "AWS_EC2_METADATA_")

log = logging.getLogger("heroctl.config")


class AwsDefaultsRecorder:
    """Keep the file of one node up to date. Thread-safe."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._lock = threading.Lock()
        self._defaults = AwsDefaults()
        self._subscription = ExitStack()
        self._is_closed = False

    def record(self, backup: Backup) -> AwsDefaults:
        """Record the defaults if `backup` has a bucket, and return them. A failure is logged."""
        with self._lock:
            self._subscription.close()
            if self._is_closed:
                return self._defaults
            self._defaults = AwsDefaults()
            if any(each.type == "s3" for each in backup.storage) and _may_have_aws_settings():
                self._defaults = self._ask_boto3(on_change=lambda: self.record(backup))
            self._write()
            return self._defaults

    def close(self) -> None:
        """Stop writing, because another node may use the data directory next."""
        with self._lock:
            self._is_closed = True
            self._subscription.close()

    def _ask_boto3(self, on_change: Callable[[], object]) -> AwsDefaults:
        from ..backup.storage import s3_client  # This import loads boto3.

        self._subscription.enter_context(s3_client.observe_rejected_regions(on_change))
        defaults = s3_client.find_aws_defaults()
        # With a broken profile, the backups are still where the node last stored them.
        with suppress(HeroctlError):
            defaults = defaults or read_aws_defaults(self._data_dir)
        return replace(defaults or AwsDefaults(), addressing_style=None)

    def _write(self) -> None:
        path = self._data_dir / AWS_DEFAULTS_FILE
        if self._defaults != AwsDefaults():
            try:
                write_json(path, asdict(self._defaults))
                return
            except (HeroctlError, UnicodeError) as error:
                log.warning("commands will need the node's AWS variables: %s: %s", path, error)
        # An outdated file would lead commands to a former provider.
        with suppress(OSError):
            path.unlink()


def _may_have_aws_settings() -> bool:
    """Check whether boto3 has anything to find, because loading it delays the node's start."""
    names = (name for name in list(os.environ) if not name.startswith(_CREDENTIAL_VARIABLES))
    has_directory = os.access(os.path.expanduser("~/.aws"), os.F_OK)  # noqa: PTH111
    return has_directory or any(name.startswith("AWS_") for name in names)


def read_aws_defaults(data_dir: Path) -> AwsDefaults | None:
    """Return the directory's record, or None if it has none. Raise Damaged or FileFault."""
    path = data_dir / AWS_DEFAULTS_FILE
    # Unlike Path.exists, this is false for a user who may not enter the directory.
    if not os.access(path, os.F_OK):
        return None
    content = read_json(path, hint=_REWRITE_HINT)
    values = [content.get(name) for name in asdict(AwsDefaults())]
    if not all(isinstance(value, str | None) for value in values):
        raise Damaged(f"{path} is not a record of AWS settings", hint=_REWRITE_HINT)
    return AwsDefaults(*values)
