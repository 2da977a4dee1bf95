"""Helpers for testing a service that uses HeroCtl. See docs/how-to/testing.md.

`pytest_plugins = ["heroctl_core.testing"]` in conftest.py adds the fixtures. Importing this package
does not import pytest, so `LocalCluster` also works with other test runners.
"""

from .local_cluster import LocalCluster

__all__ = ["LocalCluster"]

pytest_plugins = ["heroctl_core.testing.fixtures"]  # Only pytest acts on this name.
