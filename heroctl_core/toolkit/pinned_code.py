"""Keep a long-running program working while the HeroCtl package is upgraded."""

from ..base.pinned_code import pin_code

__all__ = ["pin_code"]
