"""Make the commands on a page select the cluster that the console shows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class ClusterSelection:
    """The options and variables with which a command reaches the console's cluster.

    It never holds a token. An empty selection stands for the default node of this machine.
    """

    options: tuple[str, ...] = ()
    variables: Mapping[str, str] = field(default_factory=dict)
