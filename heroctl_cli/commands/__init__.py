"""The command modules, which main.py lists and imports on demand."""
