"""Scheduled and continuous backups: scheduling, uploads, retention and storage adapters."""
