"""Rows, commands, backups and files with which tests fill a node."""
