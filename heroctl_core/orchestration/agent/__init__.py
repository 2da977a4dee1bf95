"""The agent, which makes one machine run what its stored orders say.

`orchestration/agent/service.py` describes the life of an agent, and what it does after a reboot.
"""
