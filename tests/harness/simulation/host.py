"""A machine in a simulated cluster: its clocks, and the state that survives its crashes.

Each machine's clock has its own offset and its own rate.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.members.membership import Candidate, Configuration

from .disk import DumpDisk, LogStorage

if TYPE_CHECKING:
    from .simulator import World

STEP_S: Final = 0.01  # One simulation step.
START_MS: Final = 1_700_000_000_000
CLOCK_READ_S: Final = (
    0.0003  # Each clock read takes this long, so that long work takes simulated time.
)


@dataclass(slots=True, eq=False)
class VirtualClock:
    """The monotonic and wall clocks of one machine.

    The fields are in simulation time; the methods return the machine's own time.
    """

    world: World = field(repr=False)
    skew_ms: int = 0  # The offset of the wall clock.
    busy_until_s: float = 0.0
    lag_s: float = 0.0  # The time that the current iteration has taken so far.
    rate: float = 1.0  # Machine seconds per simulated second.
    _rate_changed_at_s: float = 0.0  # When the rate last changed.
    _elapsed_at_change_s: float = 0.0  # The machine's elapsed time at that moment.
    origin_s: float = 0.0  # The initial value of the monotonic clock.

    def change_rate(self, rate: float) -> None:
        """Change the speed of the clock from now on, without making it jump."""
        self._elapsed_at_change_s, self._rate_changed_at_s = self._elapsed_s(), self.now_s
        self.rate = rate

    def monotonic_s(self) -> float:
        # This inlines `_elapsed_s`, because it is the most frequent call in the simulation.
        self.lag_s = lag_s = self.lag_s + CLOCK_READ_S
        now_s = self.world.now_s
        until_s = self.busy_until_s
        since_s = (now_s if now_s > until_s else until_s) + lag_s - self._rate_changed_at_s
        return self.origin_s + self._elapsed_at_change_s + since_s * self.rate

    def _elapsed_s(self) -> float:
        return self._elapsed_at_change_s + (self.now_s - self._rate_changed_at_s) * self.rate

    @property
    def now_s(self) -> float:
        """The simulation time plus the time that the current iteration has taken so far."""
        now_s = self.world.now_s
        until_s = self.busy_until_s
        return (now_s if now_s > until_s else until_s) + self.lag_s

    def time_ms(self) -> int:
        return START_MS + int(self._elapsed_s() * 1000) + self.skew_ms

    @property
    def busy(self) -> bool:
        """Whether the last iteration is still running.

        Less than one simulation step does not count. Otherwise a node that receives a frame in
        every step would never run an iteration.
        """
        return self.busy_until_s > self.world.now_s + STEP_S

    def end_iteration(self) -> None:
        """End an iteration, and keep the node busy for the time that it took."""
        self.busy_until_s = self.now_s
        self.lag_s = 0.0


@dataclass(slots=True, eq=False)
class Host:
    """A simulated machine. Its disk survives crashes, but its node does not."""

    member_id: str
    candidate: Candidate  # The name and address that it announces.
    clock: VirtualClock
    initial: Configuration
    storage: LogStorage
    dumps: DumpDisk = field(default_factory=DumpDisk)
    node: RaftNode | None = None
    wakes_s: float = 0.0
    boots: int = 0
    slow_s: float = 0.0  # The maximum duration of a sync.
    _configuration: Configuration | None = None

    @property
    def configuration(self) -> Configuration:
        """The newest configuration that the node knows, or knew before it stopped."""
        if self.node is not None:
            self._configuration = self.node.configuration
        return self._configuration or self.initial

    def wake(self) -> None:
        """Schedule the node to run in the current step."""
        self.wakes_s = 0.0
