"""Code shared by the snapshot, backup and restore commands."""
