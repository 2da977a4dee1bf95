"""Deliver secrets and settings to other programs, as variables or rendered files."""
