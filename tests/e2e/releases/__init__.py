"""Builds, installation, and upgrades from earlier releases."""
