"""The demos: scripts/run starts recovery.py, and scripts/rebuild starts rebuild.py."""
