"""Public helpers for programs that are built on HeroCtl, such as its CLI and its orchestrator.

They never contact a node. Each subject has its own module, so that a program loads only what it
uses.
"""
