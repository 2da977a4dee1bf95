"""Watches, which stream changes of rows to subscribers."""
