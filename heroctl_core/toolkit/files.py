"""Write files atomically, lock directories, find Python, and convert system errors."""

from ..base.files import lock_dir, wrap_os_errors, write_atomic
from ..base.hosts import find_interpreter
from ..base.secret_files import check_is_path_not_secret

__all__ = [
    "check_is_path_not_secret",
    "find_interpreter",
    "lock_dir",
    "wrap_os_errors",
    "write_atomic",
]
