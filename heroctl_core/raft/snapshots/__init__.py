"""Raft snapshots ("dumps"): their format, storage, transfer and installation."""
