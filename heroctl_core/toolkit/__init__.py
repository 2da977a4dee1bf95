"""Public helpers for programs that are built on HeroCtl, such as its orchestrator.

This package is closed: its names stay, and none is added, because each one must be supported in
every later release. The CLI imports the helpers of the base layer directly, and uses this package
only for the others. `tests/test_architecture.py` enforces both rules.

Each subject has its own module, so that a program loads only what it uses.
"""
