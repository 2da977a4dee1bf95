"""Backup runs, uploads and continuous backup on real nodes."""
