"""`scripts/faults disk-loss`, whose method and checks `__main__.py` describes."""
