"""aws.json, from which local commands learn what the node's AWS variables and profile say.

An operator's shell may have neither. A command, or the recovery kit that it writes, would then look
for a bucket of the same name at AWS. The file has no credentials.
"""

from __future__ import annotations

import logging
import os
import re
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

from ..config.aws_defaults import AwsDefaults, read_aws_variables
from ..config.model import Backup
from ..errors import Damaged, HeroctlError
from ..raft.datadir.checks import AWS_DEFAULTS_FILE
from ..raft.datadir.identity import read_json, write_json

_REWRITE_HINT: Final = "the node writes it again when it starts"
_PROFILE_FILES: Final = {
    "AWS_CONFIG_FILE": "~/.aws/config",
    "AWS_SHARED_CREDENTIALS_FILE": "~/.aws/credentials",
}
_PROFILE_SETTING: Final = re.compile(rb"endpoint_url|region|ca_bundle", re.IGNORECASE)

log = logging.getLogger("heroctl.config")


def record_aws_defaults(backup: Backup, data_dir: Path) -> AwsDefaults:
    """Record the defaults if `backup` has a bucket, and return them. A failure is only logged."""
    has_bucket = any(storage.type == "s3" for storage in backup.storage)
    defaults = _find_defaults() if has_bucket else AwsDefaults()
    with suppress(HeroctlError):  # A damaged file is replaced.
        if read_aws_defaults(data_dir) == defaults:
            return defaults
    path = data_dir / AWS_DEFAULTS_FILE
    if defaults != AwsDefaults():
        try:
            write_json(path, asdict(defaults))
            return defaults
        except (HeroctlError, UnicodeError) as error:
            log.warning("commands will need the node's AWS variables: %s: %s", path, error)
    # An outdated file would lead commands to a former provider.
    with suppress(OSError):
        path.unlink()
    return defaults


def _find_defaults() -> AwsDefaults:
    """Ask boto3 only about profiles, because loading it delays the node's start."""
    if not _may_have_profile_settings():
        return read_aws_variables()
    from ..backup.storage.s3_session import find_aws_defaults

    return find_aws_defaults() or read_aws_variables()


def _may_have_profile_settings() -> bool:
    for variable, default in _PROFILE_FILES.items():
        name = os.path.expandvars(os.environ.get(variable, default))
        with suppress(OSError, RuntimeError):  # The latter means that the user has no home.
            path = Path(name).expanduser()
            if path.is_file() and _PROFILE_SETTING.search(path.read_bytes()):
                return True
    return False


def read_aws_defaults(data_dir: Path) -> AwsDefaults | None:
    """Return the directory's record, or None if it has none. Raise Damaged or FileFault."""
    path = data_dir / AWS_DEFAULTS_FILE
    # Unlike Path.exists, this is false for a user who may not enter the directory.
    if not os.access(path, os.F_OK):
        return None
    content = read_json(path, hint=_REWRITE_HINT)
    endpoint_url, region, ca_file, is_guessed = map(content.get, asdict(AwsDefaults()))
    if not all(isinstance(value, str | None) for value in (endpoint_url, region, ca_file)):
        raise Damaged(f"{path} is not a record of AWS settings", hint=_REWRITE_HINT)
    return AwsDefaults(endpoint_url, region, ca_file, bool(is_guessed))
