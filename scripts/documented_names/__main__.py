"""Record the names that the manual shows. Run this in the commit of a release."""

from __future__ import annotations

from contextlib import ExitStack

from heroctl_core.version import RELEASE

from .manual import list_documented_names
from .product import Product
from .promises import PROMISES, ROOT

with ExitStack() as stack:
    names = list_documented_names(ROOT, Product(stack))
PROMISES.write_text("".join(f"{line}\n" for line in (RELEASE, *names)), encoding="utf-8")
print(f"recorded {len(names)} names of release {RELEASE}")
