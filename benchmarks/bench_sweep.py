"""How everyday operations grow with their job, and how long they hold up another writer.

Each operation runs once at a usual size and once at ten times that size: through an embedded node,
through `Client` and the command line on three nodes with TLS, and on a node whose MinIO bucket has
1,000 snapshots and a week of change segments. `scripts/test --system` installs MinIO.

The CPU time is that of the caller and all nodes. The growth is its increase divided by that of the
job, so it should be at most 1, and its goal leaves room for noise. The stall is the most CPU time
that the node spent while a write of another process waited.
"""

from __future__ import annotations

import argparse
import re
import shlex
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.helpers import sweep_sites
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.sweep_meter import Cost
from benchmarks.helpers.sweep_sites import DEVICES, Site, build_flag, flag_name, write_all

MULTIPLE: Final = 10
GROWTH_GOAL: Final = 1.5
STALL_GOAL_S: Final = 0.1
_IDLE_S: Final = scale(5.0, small=0.1)
_REPEATS: Final = scale(50, small=2)
_WORST_COUNT: Final = 15
_NOT_OFFSITE: Final = 10  # This exit code says that the 3-2-1 rule needs another destination.

Step = Callable[[Site], object]


@dataclass(frozen=True, slots=True)
class Operation:
    """What to measure, and whether its job grows with the data. `prepare` is not measured."""

    text: str
    run: Step
    grows: bool = True
    prepare: Step = lambda _: None
    has_writer: bool = True


def _repeat(text: str, call: Callable[[Site, int], object]) -> Operation:
    """Return an operation that is too short to be measured once, and whose job is constant."""
    return Operation(text, lambda s: [call(s, n) for n in range(_REPEATS)], grows=False)


def _command(
    text: str, *, grows: bool = True, prepare: Step = lambda _: None, codes: tuple[int, ...] = (0,)
) -> Operation:
    label = re.sub(r"@| --(key-file \S+|yes)", "", text)
    return Operation(label, lambda s: s.run(*shlex.split(text), codes=codes), grows, prepare)


def _page(path: str, *, grows: bool = False) -> Operation:
    return Operation(f"console {path}", lambda s: s.show(path), grows)


def _write_drafts(site: Site) -> None:
    write_all(site.cp, (site.cp.settings.put_command(f"draft/{n}", n) for n in range(site.rows)))


def _delete_one_flag(site: Site) -> None:
    site.cp.settings.put(flag_name(7), None)
    site.cp.settings.delete(flag_name(7))


def _change_one_order(site: Site) -> None:
    with closing(sqlite3.connect(site.folder / "orders.db")) as database, database:
        database.execute("insert into orders values ('one more')")


def _call_in_transaction(site: Site, number: int) -> None:
    call = DEVICES.bind(site.cp).call_command({f"new/{number}": number})
    site.cp.transaction([call, site.cp.secrets.put_command(f"device/{number}", "pin")])


def _exec_by_name(site: Site) -> None:
    site.run(
        "exec", *(f"--secret=K{n}=vault/key_{n}" for n in range(site.rows // 10)), "--", "true"
    )


def _save(site: Site) -> None:
    site.cp.snapshot.save(site.folder / "again", overwrite=True)


_IDLE: Final = Operation("idle", lambda _: time.sleep(_IDLE_S), grows=False, has_writer=False)
_CALLS: Final = (
    _repeat("get a setting", lambda s, n: s.cp.settings.get(flag_name(n))),
    _repeat("put a setting", lambda s, n: s.cp.settings.put(flag_name(n), build_flag(n + 1))),
    _repeat("get a secret", lambda s, n: s.cp.secrets.get(f"vault/key_{n}")),
    _repeat("list five settings", lambda s, n: s.cp.settings.list(f"tenants/{n:05x}/")),
    _repeat("status", lambda s, _: s.cp.status()),
    _repeat("last audit records", lambda s, _: s.cp.audit.list(limit=10)),
    Operation("list small settings", lambda s: s.cp.settings.list("tenants/")),
    Operation("list large settings", lambda s: s.cp.settings.list("zones/")),
    Operation("list secrets", lambda s: s.cp.secrets.list()),
    Operation("list jobs by label", lambda s: s.cp.jobs.list(labels="a=b")),
    Operation("load a cache", lambda s: s.cp.settings.follow("tenants/").close()),
    Operation("transactions", _write_drafts),
    Operation(
        "delete by prefix", lambda s: s.cp.settings.delete_prefix("draft/"), prepare=_write_drafts
    ),
    Operation("save a snapshot", _save),
    _IDLE,
)
_RESTORE_OBJECT: Final = "snapshot restore-object @saved --key-file @key --yes"
_EMBEDDED: Final = (
    *_CALLS,
    Operation("save with a changed SQLite file", _save, prepare=_change_one_order),
    _repeat("call an extension in a transaction", _call_in_transaction),
    Operation("read all rows of an extension", lambda s: DEVICES.bind(s.cp).to_dict()),
    _command("extension list ext-devices"),
    _command("extension get ext-devices/d/1", grows=False),
    _command(f"{_RESTORE_OBJECT} ext-devices/*"),
    Operation(
        "restore a snapshot",
        lambda s: s.cp.snapshot.restore(s.folder / "saved", confirm_cluster="heroctl"),
    ),
)
_CLUSTER: Final = (
    *_CALLS,
    _command(f"setting get {flag_name(1)}", grows=False),
    _command("status", grows=False),
    _command("audit tail", grows=False),
    _command("audit verify"),
    _command("setting list"),
    _command("setting list -o yaml"),
    _command("secret list"),
    _command("job list"),
    _command("setting delete --prefix draft/ --yes", prepare=_write_drafts),
    _command("apply -f @secrets.json"),
    _command("secret put -f @secrets.json"),
    _command("import @app.env --prefix app/ --apply"),
    _command("template @app.j2 --to -"),
    Operation("exec with secrets by name", _exec_by_name),
    _command("snapshot diff @saved live --key-file @key", codes=(0, 1)),
    _command(f"{_RESTORE_OBJECT} --deleted", prepare=_delete_one_flag),
    *map(_page, ("/overview", "/jobs", "/settings", "/secrets", "/audit")),
)
_BACKUPS: Final = (
    _IDLE,
    _command("status", grows=False),
    _command("backup status", codes=(0, _NOT_OFFSITE)),
    _command("snapshot list"),
    _command("snapshot prune"),
    _command("backup timeline"),
    _command("backup doctor"),
    _command("backup flush", grows=False),
    _command("backup run"),  # Its retention reads the list of the bucket.
    _command("snapshot restore --latest --online --dry-run"),
    _command("snapshot restore --at '3 days ago' --online --dry-run"),
    _page("/overview"),
    _page("/backups", grows=True),
    _page("/backups?plan=1", grows=True),
)
_PARTS: Final = {
    "embedded": (sweep_sites.open_embedded, _EMBEDDED),
    "tls": (sweep_sites.open_cluster, _CLUSTER),
    "s3": (sweep_sites.open_backups, _BACKUPS),
}
_OPERATIONS: Final = {
    f"{part}: {operation.text}": operation
    for part, (_, operations) in _PARTS.items()
    for operation in operations
}
LINES: Final = tuple(
    line
    for name in _OPERATIONS
    for line in (
        Line(f"{name}: cpu_s", name, "s"),
        Line(f"{name}: growth", "  growth against the job", "times", at_most=GROWTH_GOAL),
        Line(f"{name}: stall_s", "  stall", "s", at_most=STALL_GOAL_S),
    )
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the option that selects operations."""
    help_text = "run the operations whose names match, such as '^s3' or 'list'"
    parser.add_argument("--only", type=re.compile, default="", metavar="REGEX", help=help_text)


def main(as_json: bool, only: re.Pattern[str]) -> int:
    """Print the figures at ten times the usual size, and the worst gaps."""
    figures: dict[str, float] = {}
    for part in _PARTS:
        if names := [n for n in _OPERATIONS if n.startswith(f"{part}:") and only.search(n)]:
            usual = _measure_part(part, names, 1)
            for name, cost in _measure_part(part, names, MULTIPLE).items():
                job = MULTIPLE if _OPERATIONS[name].grows else 1
                figures[f"{name}: cpu_s"] = cost.cpu_s
                figures[f"{name}: growth"] = cost.cpu_s / usual[name].cpu_s / job
                figures[f"{name}: stall_s"] = max(cost.stall_s, usual[name].stall_s)
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, figures, as_json=as_json, notes=_describe_worst_gaps(figures))


def _measure_part(part: str, names: Sequence[str], multiple: int) -> dict[str, Cost]:
    open_site, _ = _PARTS[part]
    costs = {}
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        open_site(Path(directory), multiple) as site,
    ):
        for name in names:
            operation = _OPERATIONS[name]
            operation.prepare(site)
            run = partial(operation.run, site)
            costs[name] = site.meter.measure(run, has_writer=operation.has_writer)
    return costs


def _describe_worst_gaps(figures: Mapping[str, float]) -> Iterator[str]:
    goals = {line.key: line.at_most for line in LINES if line.at_most and line.key in figures}
    gaps = sorted(((figures[key] / goal, key) for key, goal in goals.items()), reverse=True)
    for excess, key in gaps[:_WORST_COUNT]:
        if excess > 1:
            yield f"{key} is {figures[key]:.2f}, {excess:.1f} times its goal"
