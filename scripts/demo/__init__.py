"""Helpers for the demos that scripts/run and scripts/rebuild start."""
