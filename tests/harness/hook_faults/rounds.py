"""The rounds of faults, and the run of one seed. The cluster settles after each round.

A round holds a save or a load at a chosen step, and then restores, forces a bootstrap, kills a
member, empties a disk or deletes a SQLite file. tests/long/test_hook_faults.py runs every round,
and random orders.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from .cluster import MEMBERS, HookCluster, MemberCall
from .history import EXTENSIONS, MEMORY, SQLITE, Digests, EventKind
from .service import TrapPoint

_WRITE_POINTS: Final = (TrapPoint.BEGIN, TrapPoint.CHUNK, TrapPoint.COMMIT)
_SAVE_POINTS: Final = (TrapPoint.SERIALIZE, *_WRITE_POINTS)


class HookRound:
    """One round, in which the members have random roles and start with new, different data.

    The fault happens to the victim. The helper and the bystander take the other steps.
    """

    def __init__(
        self, cluster: HookCluster, rng: random.Random, archives: dict[Path, Digests]
    ) -> None:
        self._cluster = cluster
        self._rng = rng
        self._archives = archives
        self._saves: list[tuple[Path, MemberCall]] = []
        self._victim, self._helper, self._bystander = rng.sample(MEMBERS, len(MEMBERS))
        self._data: dict[str, Digests] = {name: cluster.call(name, "write") for name in MEMBERS}
        self._expected: Digests = {}
        # They start after the writes, so that none of them has the data of an earlier round.
        cluster.set_periodic_saves(is_on=rng.random() < 0.5)

    def finish(self) -> None:
        """Wait for the cluster to settle, and check the archives of this round."""
        for archive, call in self._saves:
            if self._cluster.finish(call):
                self._read_archive(archive)
        self._cluster.set_periodic_saves(is_on=False)
        self._cluster.settle(self._expected)

    # -- Saves and restarts

    def save_first_copy(self) -> None:
        self._cluster.wait(partial(self._try_complete_save, self._victim))

    def save_on_all_members(self) -> None:
        saves = [self._start_save(member) for member in MEMBERS]
        for archive, call in saves:
            if self._cluster.finish(call) and not call.result["warning"]:
                for extension, digest in self._read_archive(archive).items():
                    current = [data[extension] for data in self._data.values()]
                    assert digest in current, f"{archive.name} has an old copy, but no warning"

    def restart_members(self) -> None:
        members = self._rng.sample(MEMBERS, self._rng.randint(1, len(MEMBERS)))
        for member in members:
            self._end_member(member)
        for member in members:
            self._cluster.start(member)

    def race(self) -> None:
        """Start saves and a restore together, and end a member after a random number of events."""
        cluster = self._cluster
        calls = [self._start_save(member)[1] for member in self._rng.sample(MEMBERS, 2)]
        restore = self._start_restore(self._rng.choice(MEMBERS), self._choose_archive())
        calls.append(restore)
        count = len(cluster.history.events) + self._rng.randrange(50)
        cluster.wait(
            lambda: len(cluster.history.events) >= count or all(call.is_done for call in calls)
        )
        self._end_member(self._victim)
        cluster.start(self._victim)
        cluster.note("restore" if cluster.finish(restore) else "restore with an error")

    def save_periodically(self) -> None:
        """Wait for the leader to store two writes without a request, and then for its successor."""
        cluster = self._cluster
        cluster.set_periodic_saves(is_on=True)
        leader = self._wait_for_periodic_save(MEMBERS)
        cluster.call(leader, "write")
        leader = self._wait_for_periodic_save(MEMBERS)
        cluster.kill(leader)
        self._wait_for_periodic_save([member for member in MEMBERS if member != leader])
        cluster.start(leader)

    # -- A lost SQLite file

    def lose_file_while_down(self) -> None:
        """Start a member without its file, and perhaps kill it during the load that follows."""
        cluster = self._cluster
        self._end_member(self._victim)
        self._lose_file()
        if self._rng.random() < 0.5:
            cluster.start(self._victim, TrapPoint.DESERIALIZE)
            cluster.wait(partial(cluster.is_trapped, self._victim, [SQLITE]))
            cluster.kill(self._victim)
        cluster.start(self._victim)

    def lose_file_while_running(self) -> None:
        self._lose_file()
        self._replace_lost_file()

    def lose_file_during_save(self, point: TrapPoint) -> None:
        self._hold_save(point)
        self._lose_file()
        self._cluster.call(self._victim, "release_trap")
        self._replace_lost_file()

    # -- Faults during a save

    def restore_during_save(self, point: TrapPoint) -> None:
        self._hold_save(point)
        self._restore(self._helper, self._choose_archive())
        self._cluster.call(self._victim, "release_trap")

    def restore_unfinished_save(self, point: TrapPoint) -> None:
        """Restore a snapshot that has the rows of a save which is still running."""
        self._hold_save(point)
        # Otherwise the helper's own save would replace those rows.
        self._cluster.set_trap(self._helper, TrapPoint.SERIALIZE, fails=True)
        archive = self._save(self._helper)
        self._restore(self._bystander, archive)
        self._cluster.call(self._victim, "release_trap")
        self._cluster.call(self._helper, "release_trap")

    def save_during_save(self, point: TrapPoint) -> None:
        self._hold_save(point)
        self._save(self._helper)
        self._start_save(self._bystander)
        self._cluster.call(self._victim, "release_trap")

    def kill_during_save(self, point: TrapPoint) -> None:
        self._hold_save(point)
        self._cluster.kill(self._victim)
        self._cluster.start(self._victim)

    def empty_disk_during_save(self, point: TrapPoint) -> None:
        """Replace the disk of another member, which then joins while the save continues."""
        self._hold_save(point)
        self._replace_disk(self._helper)
        self._cluster.call(self._victim, "release_trap")
        self._cluster.call(self._helper, "release_trap")

    # -- Faults during a load

    def restore_during_load(self) -> None:
        self._hold_load()
        self._restore(self._bystander, self._choose_archive())
        self._cluster.call(self._victim, "release_trap")

    def kill_during_load(self) -> None:
        self._hold_load()
        self._cluster.kill(self._victim)
        self._cluster.start(self._victim)

    # -- Forced bootstraps, of which the victim is the survivor

    def bootstrap_from_own_state(self) -> None:
        """Let the survivor save before the others join. One of them was killed during a save."""
        self._hold_save(self._rng.choice(_SAVE_POINTS), self._helper)
        call = self._start_bootstrap_as_survivor()
        assert self._cluster.finish(call), call
        self._rejoin(self._victim)

    def join_before_survivor_saves(self) -> None:
        self._hold_survivor()
        self._rejoin(self._victim)
        self._cluster.call(self._victim, "release_trap")

    def kill_survivor_before_it_saves(self) -> None:
        copies = self._hold_survivor()
        self._cluster.kill(self._victim)
        self._cluster.start(self._victim)
        self._expected = {**self._expected, MEMORY: copies[MEMORY]}
        self._rejoin(self._victim)

    def bootstrap_from_older_snapshot(self) -> None:
        """Bootstrap from a snapshot that a write, and perhaps a restore, has made outdated."""
        cluster = self._cluster
        # A member refuses the archive of its latest bootstrap, so this round needs a new one.
        archive = self._save(self._helper)
        if self._rng.random() < 0.5:
            self._restore(self._helper, self._choose_archive())
        cluster.wait(lambda: cluster.finish(cluster.send(self._victim, "advance_revision")))
        self._lose_quorum(self._victim)
        call = self._start_bootstrap(self._victim, archive)
        assert cluster.finish(call), call
        self._rejoin(self._victim)

    def bootstrap_during_failing_load(self) -> None:
        """Bootstrap from a member that has loaded half of an earlier survivor's data."""
        self._hold_survivor()
        self._rejoin(self._victim)
        self._cluster.set_trap(self._helper, TrapPoint.DESERIALIZE, fails=True)
        self._cluster.call(self._victim, "release_trap")
        self._cluster.wait(partial(self._cluster.is_trapped, self._helper))
        self._lose_quorum(self._helper)
        # A load that has begun may continue without a quorum, so it must fail until the bootstrap.
        archive = self._save(self._helper)
        epoch = self._cluster.wait_for_report(self._helper, lambda _: True).epoch
        call = self._start_bootstrap(self._helper, archive)
        self._cluster.wait_for_report(self._helper, lambda report: report.epoch > epoch)
        self._cluster.call(self._helper, "release_trap")
        assert self._cluster.finish(call), call
        self._rejoin(self._helper)

    # -- Steps

    def _start_save(self, member: str) -> tuple[Path, MemberCall]:
        self._cluster.counts["save"] += 1
        archive = self._cluster.directory / f"{self._cluster.counts['save']}.tar.gz"
        self._saves.append((archive, self._cluster.send(member, "save", archive)))
        return self._saves[-1]

    def _save(self, member: str) -> Path:
        """Save a snapshot, which may have a warning, and return its path."""

        def try_save() -> Path | None:
            archive, call = self._start_save(member)
            return archive if self._cluster.finish(call) else None

        archive = self._cluster.wait(try_save)
        self._read_archive(archive)
        return archive

    def _try_complete_save(self, member: str) -> bool:
        _, call = self._start_save(member)
        return self._cluster.finish(call) and not call.result["warning"]

    def _read_archive(self, archive: Path) -> Digests:
        copies = self._archives.get(archive) or self._cluster.read_archive(archive)
        if copies.keys() == set(EXTENSIONS):
            self._archives[archive] = copies
        return copies

    def _choose_archive(self) -> Path:
        # Unlike `choice`, this draws one number, however many archives the timing has produced.
        archives = list(self._archives)
        return archives[int(self._rng.random() * len(archives))]

    def _start_restore(self, member: str, archive: Path) -> MemberCall:
        self._cluster.record(EventKind.RESTORING, self._archives[archive])
        return self._cluster.send(member, "restore", archive, False)

    def _restore(self, member: str, archive: Path) -> None:
        """Restore an archive, and repeat that if it was refused, as it is during an election."""
        self._cluster.wait(lambda: self._cluster.finish(self._start_restore(member, archive)), 0.2)
        self._cluster.note("restore")
        self._expected = self._archives[archive]

    def _end_member(self, member: str) -> None:
        if self._rng.random() < 0.6:
            self._cluster.kill(member)
        else:
            self._cluster.stop(member)

    def _wait_for_periodic_save(self, members: Sequence[str]) -> str:
        """Wait until the copies have the data of the leader, and return its name."""

        def find_saved_leader() -> str | None:
            for member in members:
                report = self._cluster.report(member, is_linearizable=False)
                if report is not None and report.is_leader and report.copies == report.data:
                    return member
            return None

        leader = self._cluster.wait(find_saved_leader, 0.05)
        self._cluster.note("periodic save", leader)
        return leader

    def _lose_file(self) -> None:
        self._cluster.lose_file(self._victim, is_recreated=self._rng.random() < 0.5)

    def _replace_lost_file(self) -> None:
        """Require that the running victim cannot save, and then restore or restart it."""
        self._save(self._victim)
        warning = self._saves[-1][1].result["warning"]
        assert f"extension {SQLITE}" in (warning or ""), f"a lost file was saved: {warning}"
        if self._rng.random() < 0.4:
            self._restore(self._helper, self._choose_archive())
        else:
            self._end_member(self._victim)
            self._cluster.start(self._victim)

    def _replace_disk(self, member: str) -> None:
        """Restart a member with an empty disk, and wait until it is held in its load."""
        self._cluster.kill(member)
        self._cluster.empty_disk(member)
        self._cluster.start(member, TrapPoint.DESERIALIZE)
        self._cluster.wait(partial(self._cluster.is_trapped, member))

    def _hold_save(self, point: TrapPoint, member: str | None = None) -> None:
        """Start a save, and wait until it is held at `point`. The default is the victim."""
        cluster = self._cluster
        member = member or self._victim
        cluster.set_trap(member, point)
        # A retry from the previous round may have stored the data, which leaves nothing to write.
        cluster.call(member, "write")

        def save_until_held() -> bool:
            _, call = self._start_save(member)
            cluster.wait(lambda: call.is_done or cluster.is_trapped(member))
            return cluster.is_trapped(member)

        cluster.wait(save_until_held)

    def _hold_load(self) -> None:
        """Cause a load with a restore or an empty disk, and wait until the victim is held in it."""
        if self._rng.random() < 0.3:
            self._replace_disk(self._victim)
            return
        self._cluster.set_trap(self._victim, TrapPoint.DESERIALIZE)
        self._restore(self._helper, self._choose_archive())
        self._cluster.wait(partial(self._cluster.is_trapped, self._victim))

    def _lose_quorum(self, survivor: str) -> None:
        for member in MEMBERS:
            if member != survivor:
                self._cluster.kill(member)
        self._cluster.wait_for_report(survivor, lambda report: not report.has_quorum)

    def _start_bootstrap(
        self, survivor: str, archive: Path, kept_data: Digests | None = None
    ) -> MemberCall:
        self._cluster.note("forced bootstrap")
        self._cluster.record(EventKind.RESTORING, self._archives[archive])
        self._cluster.record(EventKind.SURVIVING, kept_data or {})
        self._expected = kept_data or self._archives[archive]
        return self._cluster.send(survivor, "restore", archive, True)

    def _start_bootstrap_as_survivor(self, point: TrapPoint | None = None) -> MemberCall:
        """Bootstrap the victim from its own state, with data that is newer than the snapshot."""
        self._lose_quorum(self._victim)
        archive = self._save(self._victim)
        data = self._cluster.call(self._victim, "write")
        if point is not None:
            self._cluster.set_trap(self._victim, point)
        return self._start_bootstrap(self._victim, archive, data)

    def _hold_survivor(self) -> Digests:
        """Bootstrap the victim, hold its first save, and return the copies of the snapshot."""
        cluster = self._cluster
        call = self._start_bootstrap_as_survivor(self._rng.choice(_WRITE_POINTS))
        cluster.wait(lambda: call.error or cluster.is_trapped(self._victim))
        assert call.error is None, call
        archive, _ = self._saves[-1]
        return self._archives[archive]

    def _rejoin(self, survivor: str) -> None:
        """Start the other members, of which one may have an empty disk, and wait for them."""
        cluster = self._cluster
        epoch = cluster.wait_for_report(survivor, lambda report: report.has_quorum).epoch
        members = [member for member in MEMBERS if member != survivor]
        self._rng.shuffle(members)
        if self._rng.random() < 0.5:
            cluster.empty_disk(members[1])
        # Two old members that start together could elect a leader, which needs an operator.
        for member in members:
            cluster.start(member)
            cluster.wait_for_report(
                member, lambda report: report.epoch == epoch and report.status["is_ready"]
            )


def _list_rounds() -> dict[str, Callable[[HookRound], None]]:
    rounds: dict[str, Callable[[HookRound], None]] = {}
    for method in (
        HookRound.save_on_all_members,
        HookRound.restart_members,
        HookRound.race,
        HookRound.save_periodically,
        HookRound.lose_file_while_down,
        HookRound.lose_file_while_running,
        HookRound.restore_during_load,
        HookRound.kill_during_load,
        HookRound.bootstrap_from_own_state,
        HookRound.join_before_survivor_saves,
        HookRound.kill_survivor_before_it_saves,
        HookRound.bootstrap_from_older_snapshot,
        HookRound.bootstrap_during_failing_load,
    ):
        rounds[method.__name__] = method
    methods_with_point = (
        HookRound.restore_during_save,
        HookRound.restore_unfinished_save,
        HookRound.save_during_save,
        HookRound.kill_during_save,
        HookRound.empty_disk_during_save,
        HookRound.lose_file_during_save,
    )
    for method_with_point, point in itertools.product(methods_with_point, _SAVE_POINTS):
        rounds[f"{method_with_point.__name__} {point}"] = partial(method_with_point, point=point)
    return rounds


ROUNDS: Final = _list_rounds()


def choose_rounds(seed: int, count: int) -> list[str]:
    """Return the names of random rounds. A race is the likeliest, because no two are alike."""
    weights = [12 if name == "race" else 1 if " " in name else 3 for name in ROUNDS]
    return random.Random(seed).choices(list(ROUNDS), weights, k=count)


def run_rounds(directory: Path, seed: int, names: Sequence[str]) -> Counter[str]:
    """Run the named rounds on a new cluster, and return how often each operation has happened.

    Raises:
        AssertionError: A rule was broken, or the cluster did not settle. The message has the seed,
            and the history is printed.
    """
    archives: dict[Path, Digests] = {}
    rounds = {"save_first_copy": HookRound.save_first_copy, **ROUNDS}
    with closing(HookCluster(directory, seed)) as cluster:
        try:
            for member in MEMBERS:
                cluster.start(member)
            cluster.settle()
            for index, name in enumerate(["save_first_copy", *names]):
                cluster.note(f"round {name}")
                current = HookRound(cluster, random.Random(f"{seed} {index}"), archives)
                rounds[name](current)
                current.finish()
        except BaseException as error:  # The timeout of pytest is not an Exception.
            print(f"history of seed {seed}:\n{cluster.describe()}")
            error.add_note(f"seed {seed}, with the logs of the members in {directory}")
            raise
    return cluster.counts + Counter(event.kind for event in cluster.history.events)
