"""The replicated records of backups, restores and key changes."""
