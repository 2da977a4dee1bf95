"""Write programs that also run on macOS and Windows."""

from ..base.portable import IS_LINUX, IS_WINDOWS, has_lost_reader, read_proc, require_posix

__all__ = ["IS_LINUX", "IS_WINDOWS", "has_lost_reader", "read_proc", "require_posix"]
