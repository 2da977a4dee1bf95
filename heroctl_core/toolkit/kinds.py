"""Look up the kinds of rows, such as jobs and secrets, with their plurals and paths."""

from ..kinds import DOCUMENT_KINDS, EXTRA_SECTIONS, KINDS, TRANSACTIONAL_KINDS

__all__ = ["DOCUMENT_KINDS", "EXTRA_SECTIONS", "KINDS", "TRANSACTIONAL_KINDS"]
