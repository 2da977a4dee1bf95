"""A service that embeds a node, and makes transactions and reads through it until SIGTERM.

Usage: python -m tests.harness.stress.embedded_node CONFIG_FILE JOURNAL_DIRECTORY AGES_DIRECTORY
"""

from __future__ import annotations

import logging
import random
import signal
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from heroctl_core import ControlPlane

from .serializability import Read, RowVersion
from .transaction_caller import ROWS, UNAVAILABLE_ERRORS, TransactionCaller, to_row_version
from .transaction_journal import JournalWriter
from .trust.age_check import ReadKind
from .trust.cache_reader import SAMPLE_PAUSE_S, CacheReader
from .trust.workers import Workers

EMBEDDED: Final = "embedded"
_POLL_S: Final = 0.1
_PROBE_EVERY_S: Final = 1.0
_PROBE_LIMIT_S: Final = 0.05  # A probe takes a whole core, so it must be short.
_PROBE_SWITCH_INTERVAL_S: Final = 0.000_01


class IsolationProbe:
    """A reader that runs while this node applies a transaction and rolls it back.

    That takes less than Python's usual switch interval, so other readers rarely run in between.
    """

    def __init__(self, node: ControlPlane, journal: JournalWriter) -> None:
        self._node = node
        self._journal = journal
        self._rng = random.Random()
        self._caller = TransactionCaller(node, journal, random.Random())

    def run(self, stopped: threading.Event) -> None:
        """Probe regularly while the journal is open, until `stopped` is set."""
        try:
            with ThreadPoolExecutor(1) as pool:
                while not stopped.wait(_PROBE_EVERY_S):
                    with self._journal.enter_gate() as is_open:
                        if is_open:
                            self._probe(pool)
        except Exception:  # noqa: BLE001 - a bug must fail the whole run
            self._journal.record_failure(traceback.format_exc())

    def _probe(self, pool: ThreadPoolExecutor) -> None:
        row = self._rng.choice(ROWS)
        reads: dict[RowVersion, Read] = {}  # Repeating a stale read proves nothing new.
        usual_interval_s = sys.getswitchinterval()
        sys.setswitchinterval(_PROBE_SWITCH_INTERVAL_S)
        rejection = pool.submit(self._caller.write_and_fail)
        end_s = time.monotonic() + _PROBE_LIMIT_S
        with suppress(*UNAVAILABLE_ERRORS):
            while not rejection.done() and (started_s := time.monotonic()) < end_s:
                found = self._node.settings.get(row, default=None, consistency="stale")
                if (version := to_row_version(found)) not in reads:
                    read_id = self._journal.create_id()
                    ended_s = time.monotonic()
                    reads[version] = Read(
                        read_id, {row: version}, started_s, ended_s, is_stale=True
                    )
        sys.setswitchinterval(usual_interval_s)
        for read in reads.values():
            self._journal.record(read)
        rejection.result()


def main(config_file: str, journal_directory: str, ages_directory: str) -> None:
    """Run the node and its callers. Raise the node's error if it stops itself."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    journal = JournalWriter(Path(journal_directory), EMBEDDED)
    stopped = threading.Event()
    with ControlPlane.open(config_file, wait_s=0) as node, ThreadPoolExecutor() as pool:
        pool.submit(TransactionCaller(node, journal, random.Random()).run, stopped)
        pool.submit(IsolationProbe(node, journal).run, stopped)
        workers = Workers(journal.record_failure)
        if Path(ages_directory).exists():
            name = node.config.node.name
            reader = CacheReader(node, ReadKind.EMBEDDED, name, Path(ages_directory))
            workers.repeat(reader.sample, SAMPLE_PAUSE_S)
        while not stopped.wait(_POLL_S):
            if signals or node.fault is not None:
                stopped.set()
        workers.stop()
        if node.fault is not None:
            raise node.fault


if __name__ == "__main__":
    main(*sys.argv[1:])
