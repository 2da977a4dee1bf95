"""Write files atomically, and report operating system errors as HeroCtl errors."""

from ..base.files import wrap_os_errors, write_atomic
from ..base.secret_files import check_is_path_not_secret

__all__ = ["check_is_path_not_secret", "wrap_os_errors", "write_atomic"]
