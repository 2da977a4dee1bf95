"""Files and directories: atomic writes, locks, mounts, ownership and secret files."""
