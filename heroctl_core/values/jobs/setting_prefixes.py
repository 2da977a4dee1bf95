"""The prefixes of the settings through which the scheduler, agents and proxies communicate.

Every node needs them at its start, but not the code that parses the values of these settings.
"""

from __future__ import annotations

from typing import Final

ALLOCATIONS_PREFIX: Final = "heroctl/allocations/"  # followed by JOB
DRAINS_PREFIX: Final = "heroctl/drains/"  # followed by MACHINE
PROXIES_PREFIX: Final = "heroctl/proxies/"  # followed by the name of the proxy
# Followed by MACHINE/JOB. After a restore, an agent publishes here the version that it runs. The
# version contains the job's `env`, so it cannot be part of the node's status.
RUNNING_PREFIX: Final = "heroctl/running/"
