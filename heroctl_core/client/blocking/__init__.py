# Made by scripts/generate from aio/__init__.py
"""The client's services and transport. The blocking package is generated from the asyncio one."""
