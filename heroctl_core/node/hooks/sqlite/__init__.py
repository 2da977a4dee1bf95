"""The built-in hooks for a SQLite file, which `SnapshotHooks.sqlite` returns.

file.py         Copying and replacing a database that other connections are using
statements.py   Waiting for its locks, and scratch files
free_space.py   Erasing the remains of deleted rows from a copy
adapter.py      Recognizing a member's own file, so that no other is saved over the copy
"""
