"""The episodes of deploys that aim at the writes that wait for the backup."""

from __future__ import annotations

from functools import partial
from typing import Final

from ..threads import resume_process
from .deploy_steps import NOTICED_S, QUICK_S, SLOW_S, is_about_claims
from .instances import Instance
from .start_checks import SILENCE_S
from .unfinished_starts import UnfinishedStartEpisodes

_BUSY_WRITE_EVERY_S: Final = (
    0.02  # Some seconds of this fill an ordinary segment with interim ones.
)


def is_about_segments(step: str) -> bool:
    return step.endswith(".piece")


class WaitingWriteEpisodes(UnfinishedStartEpisodes):
    """The platform checks each acknowledged write, so these episodes only cause the trouble."""

    def kill_during_writes(self, instance: Instance) -> None:
        """Kill busy nodes at a step of an upload or a deletion, while some requests fail."""
        platform = self._platform
        for _ in range(2):
            instance.write_every_s = _BUSY_WRITE_EVERY_S
            instance.failure_rate = self._rng.choice((0, 0, 0.05, 0.3))
            if len(platform.buckets) > 1 and self._rng.random() < 0.5:
                self._cut_off(instance, self._rng.choice(platform.buckets))
            platform.run_for(self._rng.uniform(2, 6))
            instance.suspend_at(self._step, is_about_segments)
            if platform.run_until(partial(getattr, instance, "suspended_at"), QUICK_S):
                self._count("kills during an upload or a deletion")
            instance.kill()
            writes = instance.writes
            instance = platform.start(instance.disk if self._rng.random() < 0.2 else None)
            self._expect_open(instance, writes, SLOW_S)

    def _cut_off(self, instance: Instance, bucket: str) -> None:
        self._count("writes while one destination is down")
        instance.fails = lambda where, *_: where == bucket

    def suspend_during_upload(self, old: Instance) -> None:
        """Let an upload arrive at some step of the successor's start, or after it."""
        platform = self._platform
        platform.run_for(self._rng.choice((3, 100)))
        old.suspend_at(0, lambda step: step == "before put_bytes .piece")
        if not platform.run_until(lambda: old.suspended_at, QUICK_S):
            self._site.fail(f"no upload: {old.name} has stored no segment")
        new = platform.start()
        platform.run_for(SILENCE_S - 2)
        self._run_to_step(new, is_about_claims)
        self._wake(old)
        platform.run_for(self._rng.choice((0, 0.5, 4, 8)))
        resume_process(new.name)
        platform.run_for(NOTICED_S)
        if old.fencing == new.fencing == "serving":
            self._site.fail("split brain: both nodes serve")

    def start_twice(self, first: Instance) -> None:
        """Run two very first starts that have both found the buckets empty."""
        platform = self._platform
        rivals = [first, platform.start()]
        for instance in rivals:
            instance.is_unfenced = True  # Locks do not wait for the backup.
            instance.suspend_at(0, lambda step: step == "before put_bytes .alive")
        platform.run_until(lambda: all(each.suspended_at for each in rivals), QUICK_S)
        is_erratic = self._step % 4 > 1
        if is_erratic:
            for instance in self._rng.choices(rivals, k=6):
                instance.suspend_at(self._rng.randrange(8), lambda step: "at a sync" not in step)
                resume_process(instance.name)
                platform.run_for(self._rng.choice((0.1, 1.5, 4)))
        elif self._step % 2:  # The second announces itself when the first has answered writes.
            resume_process(first.name)
            platform.run_until(lambda: first.writes, NOTICED_S)
        else:  # It does so before the first can have stored its snapshot.
            first.slow_uploads = {(bucket, ".gz") for bucket in platform.buckets}
            resume_process(first.name)
            platform.run_for(0.5)
        for instance in rivals:
            instance.cancel_suspension()
            resume_process(instance.name)
        platform.run_for(NOTICED_S)
        serving = [instance for instance in rivals if instance.fencing == "serving"]
        if len(serving) > 1:
            self._site.fail("split brain: both founders serve")
        if any(instance.writes for instance in rivals):
            self._count("overlapping first starts of which one answered writes")
        if not is_erratic:
            for instance in rivals:
                instance.kill()
            self._expect_open(platform.start(), set().union(*(i.writes for i in serving)), SLOW_S)
