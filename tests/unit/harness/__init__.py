"""Tests of the tools in tests/harness."""
