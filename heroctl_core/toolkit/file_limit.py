"""Detect and report that a server has run out of file descriptors."""

from ..base.file_limit import EXHAUSTED, accept_failures

__all__ = ["EXHAUSTED", "accept_failures"]
