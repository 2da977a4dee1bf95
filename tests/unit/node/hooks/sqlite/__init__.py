"""Tests of heroctl_core/node/hooks/sqlite."""
