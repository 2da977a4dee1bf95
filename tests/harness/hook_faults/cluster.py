"""Start, kill and call three members, and check the history whenever the test waits."""

from __future__ import annotations

import itertools
import json
import shutil
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, Final, TypeVar

from heroctl_cli.local.cluster import is_settled
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Api, Backup, Config, Node, Raft
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.recovery.planning.content import read_content
from heroctl_core.snapshot.archive import open_archive
from tests.harness.forked import _FORK_SERVER
from tests.harness.polling import wait

from .checker import HookChecker
from .history import (
    EXTENSIONS,
    MEMORY,
    SQLITE,
    Digests,
    EventKind,
    HookEvent,
    HookHistory,
    find_copies,
)
from .member import MemberReport, run_member
from .service import TrapPoint
from .sqlite_service import create_database, delete_database

MEMBERS: Final = ("n0", "n1", "n2")
_REPORT_EVERY_S: Final = 0.05

T = TypeVar("T")


@dataclass(slots=True)
class MemberCall:
    """A request to a member. It has an error if it was refused, or the member was killed."""

    member: str
    method: str
    is_done: bool = False
    result: Any = None
    error: str | None = None


class HookCluster:
    """Three member processes. Only one thread may use this.

    Attributes:
        history: The events of the run.
        counts: How often each operation has happened.
    """

    def __init__(self, directory: Path, seed: int) -> None:
        self.directory = directory
        self.history = HookHistory(directory)
        self.counts: Counter[str] = Counter()
        self._last_reports: dict[str, MemberReport | None] = {}
        self._seed = seed
        self._key_file = directory / "cluster.key"
        generate_key_file(self._key_file)
        addresses = [f"127.0.0.1:{port}" for port in find_free_ports(2 * len(MEMBERS))]
        self._raft_addresses = dict(zip(MEMBERS, addresses[::2], strict=True))
        self._api_addresses = dict(zip(MEMBERS, addresses[1::2], strict=True))
        self._checkers = {name: HookChecker(on_disk=name != MEMORY) for name in EXTENSIONS}
        self._processes: dict[str, tuple[BaseProcess, Connection]] = {}
        self._ids = itertools.count(1)
        self._calls: dict[int, MemberCall] = {}
        self._trapped: dict[str, set[str]] = {}  # The extensions that have reached a member's trap.
        self._saves_periodically = False
        self._journal_mode = "wal" if seed % 2 else "delete"
        for member in MEMBERS:
            (directory / member).mkdir()
            create_database(directory / member, self._journal_mode)

    # -- Processes

    def start(self, member: str, trap_point: TrapPoint | None = None) -> None:
        """Start a member, without waiting for it."""
        (self.directory / member).mkdir(exist_ok=True)
        peers = dict(self._raft_addresses)
        listen = peers.pop(member)
        config = Config(
            node=Node(name=member, data_dir=self.directory / member / "state"),
            raft=Raft(listen=listen, peers=peers),
            api=Api(listen=self._api_addresses[member]),
            backup=Backup(encryption_key_file=(self._key_file,)),
        )
        self._check_history()
        self._trapped[member] = set()
        self.history.record(HookEvent(EventKind.STARTED, member))
        connection, member_end = _FORK_SERVER.Pipe()
        seed = f"{self._seed} {next(self._ids)}"
        arguments = (config, member_end, seed, trap_point, self._saves_periodically)
        process = _FORK_SERVER.Process(target=run_member, args=arguments)
        process.start()
        member_end.close()
        self._processes[member] = (process, connection)

    def kill(self, member: str) -> None:
        """Send SIGKILL to a member, and wait for its end."""
        self._check_history()
        self.note("kill", member)
        self._end_process(member)

    def stop(self, member: str) -> None:
        """Close a member's node, which saves its data."""
        self.call(member, "close")
        self._end_process(member)

    def empty_disk(self, member: str) -> None:
        """Delete the data directory and the services' files of a member that is down."""
        shutil.rmtree(self.directory / member)
        self.history.record(HookEvent(EventKind.EMPTIED, member))

    def lose_file(self, member: str, *, is_recreated: bool) -> None:
        """Delete a member's SQLite file. With `is_recreated`, an empty one takes its place."""
        self.note("lost file", member)
        if member in self._processes:
            self.call(member, "lose_file", is_recreated)
        else:
            delete_database(self.directory / member)
            if is_recreated:
                create_database(self.directory / member, self._journal_mode)
        self.history.record(HookEvent(EventKind.EMPTIED, member, SQLITE))

    def close(self) -> None:
        """Kill all members."""
        for process, connection in self._processes.values():
            process.kill()
            process.join()
            connection.close()

    def _end_process(self, member: str) -> None:
        process, connection = self._processes.pop(member)
        process.kill()
        process.join()
        connection.close()
        self._check_history()
        for call in self._calls.values():
            if call.member == member and not call.is_done:
                call.is_done = True
                call.error = "the member was killed"

    # -- Requests

    def send(self, member: str, method: str, *arguments: object) -> MemberCall:
        """Start a method of `HookMember`."""
        request_id = next(self._ids)
        self._calls[request_id] = MemberCall(member, method)
        words = [each.name if isinstance(each, Path) else str(each) for each in arguments]
        text = " ".join([method, *words])
        self.history.record(HookEvent(EventKind.NOTE, member, text=text, request_id=request_id))
        self._processes[member][1].send((request_id, method, arguments))
        return self._calls[request_id]

    def finish(self, call: MemberCall) -> bool:
        """Wait for a call, and return whether it has succeeded."""
        self.wait(lambda: call.is_done)
        return call.error is None

    def call(self, member: str, method: str, *arguments: object) -> Any:
        """Return the result of a method of `HookMember`, which must succeed."""
        call = self.send(member, method, *arguments)
        assert self.finish(call), call
        return call.result

    def report(self, member: str, *, is_linearizable: bool = True) -> MemberReport | None:
        """Return the state of a member, or None if it cannot be read now."""
        connection = self._processes[member][1]
        connection.send((0, "report", (is_linearizable,)))
        self.wait(connection.poll)
        response = connection.recv()
        return None if "error" in response else MemberReport(**response["result"])

    def set_trap(self, member: str, point: TrapPoint, *, fails: bool = False) -> None:
        """Hold or fail the member's saves or loads at `point`."""
        self._check_history()
        self._trapped[member] = set()
        self.call(member, "set_trap", point, fails)

    def is_trapped(self, member: str, extensions: Iterable[str] = EXTENSIONS) -> bool:
        """Check whether all of these extensions have reached the member's trap."""
        return self._trapped[member].issuperset(extensions)

    def set_periodic_saves(self, *, is_on: bool) -> None:
        """Start or stop the leader's periodic saves, also on the members that start later."""
        if is_on != self._saves_periodically:
            self._saves_periodically = is_on
            method = "start_periodic_saves" if is_on else "stop_periodic_saves"
            for call in [self.send(member, method) for member in self._processes]:
                assert self.finish(call), call

    # -- Checks

    def note(self, text: str, member: str = "") -> None:
        """Count an operation, and add it to the history."""
        self.counts[text] += 1
        self.history.record(HookEvent(EventKind.NOTE, member, text=text))

    def describe(self) -> str:
        """Return the history, and the reports of the latest attempt to settle."""
        reports = [f"{member}: {report}" for member, report in self._last_reports.items()]
        return "\n".join([self.history.format(), *reports])

    def record(self, kind: EventKind, digests: Digests, epoch: int | None = None) -> None:
        """Add an event for each extension to the history."""
        for extension, digest in digests.items():
            self.history.record(HookEvent(kind, "", extension, digest, epoch))

    def read_archive(self, archive: Path) -> Digests:
        """Check the copies in an archive, and return them."""
        keys = [load_key_file(self._key_file)]
        with open_archive(archive, keys) as opened:
            copies = find_copies(read_content(opened, keys).view)
            self.record(EventKind.STORED, copies, opened.manifest.header.epoch)
        return copies

    def wait(self, condition: Callable[[], T | None], every_s: float = 0.005) -> T:
        """Wait for a condition, and fail as soon as the history breaks a rule."""

        def check_and_poll() -> T | None:
            self._check_history()
            return condition()

        return wait(check_and_poll, every_s=every_s)

    def wait_for_report(
        self, member: str, condition: Callable[[MemberReport], bool]
    ) -> MemberReport:
        """Wait until the member's own state meets a condition. This needs no quorum."""

        def poll() -> MemberReport | None:
            report = self.report(member, is_linearizable=False)
            return report if report is not None and condition(report) else None

        return self.wait(poll, _REPORT_EVERY_S)

    def settle(self, expected: Digests | None = None) -> None:
        """Wait until all members are ready voters, and have no alert about a hook.

        With `expected`, all members must also have the copy, which must be that data.
        """
        self.wait(lambda: all(call.is_done for call in self._calls.values()))
        report = self.wait(lambda: self._find_settled_report(expected or {}), _REPORT_EVERY_S)
        self.record(EventKind.SETTLED, report.copies, report.epoch)
        self._check_history()

    def _find_settled_report(self, expected: Digests) -> MemberReport | None:
        self._last_reports = {member: self.report(member) for member in MEMBERS}
        reports = [report for report in self._last_reports.values() if report is not None]
        statuses = [report.status for report in reports]
        if len(reports) < len(MEMBERS) or not is_settled(statuses, voter_count=len(MEMBERS)):
            return None
        first = reports[0]
        for report in reports:
            if report.hook_alerts or (report.epoch, report.copies) != (first.epoch, first.copies):
                return None
            if expected and not report.data == report.copies == expected:
                return None
        return first

    def _check_history(self) -> None:
        for event in self.history.read_new_events():
            for extension, checker in self._checkers.items():
                if event.extension in ("", extension):
                    checker.check(event)
            if event.kind == EventKind.TRAPPED:
                self._trapped[event.member].add(event.extension)
            elif event.kind == EventKind.RESPONSE:
                self._complete_call(event)
        for member, (process, _) in self._processes.items():
            assert process.exitcode is None, f"{member} has exited: see {member}.log"

    def _complete_call(self, event: HookEvent) -> None:
        assert event.request_id is not None
        response = json.loads(event.text)
        call = self._calls[event.request_id]
        call.is_done = True
        call.result = response.get("result")
        call.error = response.get("error")
