"""Inject faults into real processes under load.

Every few seconds a fault is injected and then undone, or the members change, while clients read and
write continuously. A run passes if no acknowledged write is lost, the history of each job is
linearizable, the history of all transactions is strictly serializable, revisions never decrease,
every list shows one revision, every call finishes by its deadline, no node exits on its own, and
every node and kind of caller is served again after each fault. The checks in trust/ add that
reported ages are true, watches continue, and revoked tokens cannot write. The seed determines the
order of the faults, but not the timing.

The five nodes run behind proxies. Some are servers, and the others are services that embed a node.
Clock jumps and hanging disks need gcc, and full disks need root. fault_kinds.py defines the faults.

`Client`, `AsyncClient` and embedded callers make transactions with expectations, transactions that
are rejected after their first writes, gets and lists. Their combined history is checked, including
calls whose outcome is unknown. A stale read may be old, but must show committed rows. A call's
deadline does not count the time in which its node is paused or its disk hangs.
"""

from __future__ import annotations

import argparse
import logging
import os
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heroctl_core.errors import HeroctlError, NodeFault

from ..injectors.link_proxy_process import LinkProxyProcess
from .call_history import CallHistory
from .call_load import PACE_S, CallLoad, LoadTargets
from .fault_kinds import (
    ABSENCE,
    ALL_KINDS,
    CLOCK_KINDS,
    DISK_KINDS,
    EXCLUSIVE_KINDS,
    HANG_KINDS,
    MEMBER_KINDS,
    Fault,
    build_fault,
)
from .faulty_cluster import FaultyCluster
from .linearizability import State
from .list_load import ListLoad
from .transaction_load import TransactionLoad, TransactionReport
from .trust.load import TrustLoad
from .trust.verdict import Verdict

# A healed cluster must serve again within this time. A node that has lost its disk needs 20 s of it
# to replace its former self, and each new leader starts that wait again.
RECOVERY_S: Final = 50.0
LIGHT_PACE_S: Final = 0.08  # The default pace would saturate two cores with five nodes.
_SPARES: Final = 2
_COMBINED_SHARE: Final = 0.25  # The share of faults that are combined with a second one.
_NO_RECOVERY_SHARE: Final = (
    0.3  # The share of faults after which the next does not wait for recovery.
)


@dataclass(slots=True)
class FaultReport:
    """The result of a run. The run passed if there are no violations."""

    seconds: float = 0.0
    faults: Counter[str] = field(default_factory=Counter)
    counts: Counter[str] = field(default_factory=Counter)
    longest_write_gap_s: float = 0.0
    slowest_recovery_s: float = 0.0
    lost: int = 0
    keys: int = 0
    non_linearizable: int = 0
    transactions: TransactionReport | None = None
    installed_snapshots: int = 0
    verdicts: list[Verdict] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)

    def format_lines(self) -> list[str]:
        """Format the report for the terminal."""
        counted = ", ".join(f"{n} {what}" for what, n in sorted(self.counts.items()))
        faults = ", ".join(f"{n} {kind}" for kind, n in sorted(self.faults.items()))
        return [
            f"{self.seconds:.0f} s, {self.faults.total()} faults: {faults}",
            counted,
            f"longest time without an acknowledged write: {self.longest_write_gap_s:.1f} s",
            f"slowest return of all nodes after a fault: {self.slowest_recovery_s:.1f} s",
            f"acknowledged writes lost: {self.lost}",
            f"linearizable: {self.keys - self.non_linearizable} of {self.keys} histories",
            *(self.transactions.format_lines() if self.transactions else ()),
            f"Raft snapshots: {self.installed_snapshots} in {self.faults[ABSENCE]} absences",
            *(verdict.format_line() for verdict in self.verdicts),
            *(f"VIOLATION: {violation}" for violation in self.violations),
        ]


class FaultRun:
    """A fault-injection run on one cluster under load. `log` gets a line per fault.

    If the cluster has embedded nodes, the load includes transactions. `checks_trust` needs such a
    cluster, and adds caches, stale reads, watches and revoked tokens.
    """

    def __init__(
        self,
        cluster: FaultyCluster,
        *,
        seed: int,
        log: Callable[[str], None],
        pace_s: float = PACE_S,
        checks_trust: bool = False,
    ) -> None:
        self.history = CallHistory()
        self._cluster = cluster
        self._rng = random.Random(seed)
        self._log = log
        self._report = FaultReport()
        nodes = LoadTargets(
            lambda: list(cluster.nodes),
            lambda name, patience_s: cluster.machines[name].client(timeout_s=patience_s),
            cluster.paused_s,
        )
        self._load = CallLoad(nodes, self.history, seed=seed, pace_s=pace_s)
        self._lists = ListLoad(cluster.connect(), self.history)
        self._transactions = TransactionLoad(cluster, seed=seed) if cluster.embedded_names else None
        self._trust: TrustLoad | None = None
        if checks_trust:
            self._trust = TrustLoad(cluster, self.history.record_violation, seed=seed)

    def run(self, kinds: Iterable[tuple[str, ...]]) -> FaultReport:
        """Inject the faults, those of each tuple together, and then check all records.

        A violation that is noticed during the run ends the faults early.
        """
        self._cluster.start()
        self._cluster.wait_ready()
        self._lists.start()
        if self._transactions is not None:
            self._transactions.start()
        if self._trust is not None:
            self._trust.start()
        began_s = time.monotonic()
        self._load.start()
        try:
            for together in kinds:
                self._inject_and_undo(together, began_s)
                if self.history.violations:
                    break
            self._wait_for_all_operations()
        finally:
            self._heal_cluster()
            self._load.stop()
            self._lists.stop()
            if self._transactions is not None:
                self._transactions.stop()
            if self._trust is not None:
                self._trust.stop()
        report = self._report
        report.seconds = time.monotonic() - began_s
        report.longest_write_gap_s = self.history.longest_write_gap_s(began_s)
        self._check_final_state()
        self._check_transactions()
        self._check_trust(began_s)
        report.counts = self.history.counts
        report.violations = self.history.violations
        return report

    def _inject_and_undo(self, kinds: tuple[str, ...], began_s: float) -> None:
        if EXCLUSIVE_KINDS.intersection(
            kinds
        ):  # These faults need every node, so wait for recovery first.
            self._wait_until_all_serve(time.monotonic())
        if MEMBER_KINDS.keys() & kinds:
            self._run_step("before a membership change", self._wait_for_all_voters)
        if self.history.violations:
            return
        at_s = time.monotonic() - began_s
        faults = [build_fault(kind, self._cluster, self._rng) for kind in kinds]
        for injected in faults:
            self._report.faults[injected.kind] += 1
            self._run_step(injected.description, injected.begin)
        if any(injected.keeps_serving for injected in faults):
            self._wait_until_all_serve(time.monotonic())
        self.history.failed.wait(max(injected.hold_s for injected in faults))
        self._check_for_exited_nodes()
        self._check_for_failed_callers()
        for injected in faults:
            self._run_step(injected.description, injected.end)
        healed_s = time.monotonic()
        recovery_note = ""
        if self._rng.random() > _NO_RECOVERY_SHARE:
            recovery_note = f", all back after {self._wait_until_all_serve(healed_s):.1f} s"
        recovery_note += "".join(self._check_snapshot(injected, healed_s) for injected in faults)
        description = "; ".join(injected.description for injected in faults)
        written = self.history.counts["writes acknowledged"]
        silence_s = self.history.longest_write_gap_s(began_s + at_s)
        self._log(
            f"[{at_s:6.1f} s] {description}: {written} writes, "
            f"none for {silence_s:.1f} s{recovery_note}"
        )

    def _check_snapshot(self, fault: Fault, healed_s: float) -> str:
        """Count the Raft snapshot with which a fault should end, and return a note for the log."""
        if fault.has_installed_snapshot is None:
            return ""
        self._wait_until_all_serve(healed_s)
        try:
            is_installed = fault.has_installed_snapshot()
        except HeroctlError as error:
            return f", Raft snapshot unknown: {error.message}"
        self._report.installed_snapshots += is_installed
        return ", Raft snapshot installed" if is_installed else ", no Raft snapshot"

    def _check_trust(self, began_s: float) -> None:
        report = self._report
        # A single absence may end without one, because a new leader sends its log instead.
        if report.faults[ABSENCE] > 1 and not report.installed_snapshots:
            self.history.record_violation("no absence ended with a Raft snapshot")
        if self._trust is not None:
            report.verdicts = self._trust.check(began_s)
        for verdict in report.verdicts:
            for violation in verdict.list_violations():
                self.history.record_violation(violation)

    def _run_step(self, description: str, step: Callable[[], None]) -> None:
        try:
            step()
        except HeroctlError as error:
            self.history.record_violation(f"{description}: {error.message}")

    def _wait_for_all_voters(self) -> None:
        self._cluster.wait_for_all_voters(timeout_s=RECOVERY_S)

    def _check_for_failed_callers(self) -> None:
        for failure in self._transactions.take_failures() if self._transactions else ():
            self.history.record_violation(failure)

    def _wait_for_all_operations(self) -> None:
        """Give a short run on a busy machine the time to complete each type of operation."""
        if self._transactions is not None and not self.history.violations:
            with suppress(NodeFault):  # The report says what is missing.
                self._cluster.wait(
                    self._transactions.has_all_operations,
                    "the history has every type of operation",
                    timeout_s=RECOVERY_S,
                )

    def _check_transactions(self) -> None:
        """Check the transactions even after a violation, whose cause they may show."""
        if self._transactions is None:
            return
        try:
            self._report.transactions = self._transactions.check()
        except NodeFault as error:
            self.history.record_violation(f"the transactions were not checked: {error.message}")
        else:
            for violation in self._report.transactions.list_violations():
                self.history.record_violation(violation)
        self._check_for_failed_callers()

    def _check_for_exited_nodes(self) -> None:
        for name in self._cluster.list_exited_nodes():
            self.history.record_violation(
                f"{name} exited unexpectedly:\n{self._cluster.read_log_tail(name)}"
            )

    def _wait_until_all_serve(self, since_s: float) -> float:
        """Wait for a write begun after `since_s` through each running node and kind of caller."""
        served = self.history.served_s
        nodes = self._cluster.nodes

        def format_pending_nodes() -> str:
            running = [name for name, node in nodes.items() if node.process is not None]
            pending = [name for name in running if served.get(name, 0.0) <= since_s]
            if self._transactions is not None:
                pending += self._transactions.list_stalled_callers(since_s)
            return " ".join(pending)

        try:
            self._cluster.wait(
                lambda: self.history.violations or not format_pending_nodes(),
                "every node serves",
                timeout_s=RECOVERY_S,
            )
        except NodeFault as error:
            self.history.record_violation(
                f"{format_pending_nodes() or 'nobody'} does not serve: {error.message}"
            )
        took_s = time.monotonic() - since_s
        self._report.slowest_recovery_s = max(took_s, self._report.slowest_recovery_s)
        return took_s

    def _heal_cluster(self) -> None:
        cluster = self._cluster
        cluster.network.heal()
        cluster.api_network.heal()
        if cluster.disk is not None:
            cluster.disk.free()
        for name in cluster.nodes:
            cluster.resume(name)
            if cluster.clocks is not None:
                cluster.clocks.set(name, 0.0)
            cluster.release_disk(name)
        cluster.start()

    def _check_final_state(self) -> None:
        """Check that all nodes have the same final state and that it matches the history."""
        report = self._report
        history = self.history
        try:
            self._cluster.wait_ready(timeout_s=RECOVERY_S)
            rows = self._cluster.wait(self._fetch_rows_if_equal, "all nodes show the same rows")
        except NodeFault as error:
            history.record_violation(error.message)
            return
        report.lost = history.count_lost_writes("the cluster", set(rows))
        keys = history.list_contended_keys()
        report.keys, report.non_linearizable = len(keys), history.check_linearizability(keys, rows)

    def _fetch_rows_if_equal(self) -> dict[str, State] | None:
        rows_by_node = [self._fetch_rows(name) for name in self._cluster.nodes]
        return rows_by_node[0] if all(rows == rows_by_node[0] for rows in rows_by_node) else None

    def _fetch_rows(self, name: str) -> dict[str, State]:
        """Return every job that a node serves to linearizable reads."""
        rows: dict[str, State] = {}
        after: str | None = None
        with self._cluster.nodes[name].client() as client:
            while True:
                page = client.get("/v1/jobs", {"after": after}).body
                rows |= {item["name"]: item["spec"]["v"] for item in page["items"]}
                if (after := page["next"]) is None:
                    return rows


def generate_fault_kinds(
    rng: random.Random, seconds: float, choices: Sequence[str]
) -> Iterator[tuple[str, ...]]:
    """Yield random combinations of fault kinds until `seconds` have passed."""
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        together = tuple(rng.sample(choices, 2 if rng.random() < _COMBINED_SHARE else 1))
        alone = [kind for kind in together if kind in EXCLUSIVE_KINDS]
        yield tuple(alone[:1]) or together


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the fault test. Return 0 if no guarantee was violated, otherwise 1."""
    parser = argparse.ArgumentParser(prog="scripts/faults cluster", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30.0, metavar="M", help="duration (30)")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=5, help="node count (5)")
    parser.add_argument("--seed", type=int, default=None, metavar="S", help="order of the faults")
    parser.add_argument(
        "--fault",
        action="append",
        default=[],
        choices=ALL_KINDS,
        metavar="KIND",
        help="inject this fault once instead of random ones; can be repeated",
    )
    options = parser.parse_args(arguments)
    logging.getLogger("heroctl.copies").setLevel(logging.ERROR)  # Caches warn of every outage.
    seed = int.from_bytes(os.urandom(4)) if options.seed is None else options.seed
    has_gcc = shutil.which("gcc") is not None
    disk = os.geteuid() == 0
    unavailable = {*(() if has_gcc else CLOCK_KINDS | HANG_KINDS), *(() if disk else DISK_KINDS)}
    if refused := unavailable.intersection(options.fault):
        parser.error(f"these faults need gcc or root: {', '.join(sorted(refused))}")
    kinds = [kind for kind in ALL_KINDS if kind not in unavailable]
    directory = Path(tempfile.mkdtemp(prefix="heroctl-faults-"))
    command = f"scripts/faults --minutes {options.minutes:g} --nodes {options.nodes} --seed {seed}"
    command += "".join(f" --fault '{kind}'" for kind in options.fault)
    print(f"{command}; the nodes are in {directory}", flush=True)
    if not has_gcc:
        print("gcc is missing: no clock jumps or hanging disks", flush=True)
    if not disk:
        print("not root: no full disk", flush=True)
    with FaultyCluster(
        directory,
        size=options.nodes,
        election_timeout_ms=1000,
        clocks=has_gcc,
        slow_disks=has_gcc,
        small_disk=disk,
        tls=True,
        spares=_SPARES,
        embedded=True,
        network=LinkProxyProcess,
    ) as cluster:
        run = FaultRun(
            cluster,
            seed=seed,
            log=lambda line: print(line, flush=True),
            pace_s=LIGHT_PACE_S,
            checks_trust=True,
        )
        random_kinds = generate_fault_kinds(random.Random(seed), options.minutes * 60, kinds)
        report = run.run([(kind,) for kind in options.fault] or random_kinds)
    print("\n".join(report.format_lines()), flush=True)
    if report.violations:
        (directory / "history.txt").write_text(run.history.format_failed_histories())
        print(f"to repeat the faults: {command}", file=sys.stderr)
        print(f"nodes, logs, history.txt, ages/ and transactions/: {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
