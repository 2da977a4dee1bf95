"""Write files atomically, lock directories, and report system errors as HeroCtl errors."""

from ..base.files import lock_dir, wrap_os_errors, write_atomic
from ..base.secret_files import check_is_path_not_secret

__all__ = ["check_is_path_not_secret", "lock_dir", "wrap_os_errors", "write_atomic"]
