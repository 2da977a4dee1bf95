"""Tests for `heroctl_core.node.hooks`."""
