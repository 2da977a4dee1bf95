"""The demos: scripts/run starts recovery.py, and scripts/demo-rebuild starts rebuild.py."""
