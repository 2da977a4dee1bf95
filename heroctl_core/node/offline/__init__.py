"""Operations on the data directory of a stopped node: save, restore, join and bootstrap.

This is the offline counterpart of node/wiring.py: it selects the adapters and passes them down.
These operations lock the directory before they read its state or change it. If another process
holds the lock, Busy names that process.

A data directory is claimed if its node belongs to a cluster or is about to join one. Any other
directory counts as new. A timeline is the backups of one cluster between two offline restores.
"""
