"""A snapshot of this node's copy: one view, one archive, verified before it counts.

Writes go on meanwhile: a view is references to shards that the machine copies when it changes
them. Without a quorum the copy is saved as it is and marked stale. A secret whose value is lost
stops it, for it would be no backup of that; a former version does not: the snapshot is made without
it, and says so.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from ..base.codec import pack, unpack
from ..catalogue.access_control.authorization import OPERATOR, Actor, check_right
from ..catalogue.backups import REPLACES
from ..catalogue.reads import between_entries
from ..catalogue.writes import Writer
from ..config.retention_policy import Policy
from ..crypto.keys import BackupKey
from ..crypto.sealed import Keyring
from ..errors import ArchiveError, Damaged, HeroctlError, NoKey, NotApplied, ReadOnly, UsageError
from ..interpreter import PausesWhileBusy, let_others_run
from ..raft.interface import RaftStatus, Replicator
from ..snapshot.archive import Pause, Saved, Section, Wrapper, no_pause, write_archive
from ..snapshot.manifest import DIGESTS, SECTIONS, ManifestHeader
from ..state.audit import Audit
from ..state.cluster_commands import SaveSnapshot
from ..state.extensions import Extension, is_extension
from ..state.machine import View
from ..state.permissions import POLICY_PREFIX
from ..state.rows import BACKUPS
from ..state.secrets import KEYRING_KEY, sealed_texts
from ..state.versions import HISTORY
from .timelines import format_timeline_id, read_replaces

_CALL_S: Final = 5.0

log: Final = logging.getLogger("heroctl.backup")
_NAMED_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot that is written and verified. `counts` has jobs, secrets, acl_rules and nodes,
    and the rows of each `ext-...` that has some; `warning` says what it had to leave out."""

    size_bytes: int
    sha256: str
    revision: int
    stale: bool
    counts: Mapping[str, int]
    duration_s: float
    warning: str | None = None


class Snapshots:
    """Saves the state of one node. Any thread; long work is done on the caller's."""

    def __init__(
        self,
        replicator: Replicator,
        writer: Writer,
        keyring_at: Callable[[View], Keyring | None],
        wrappers: Sequence[Wrapper],
        spool_dir: Path,
        *,
        cluster: str,
        node: str,
        extensions: Sequence[Extension] = (),
        retention: Callable[[], Policy | None] = lambda: None,
    ) -> None:
        """Each of `wrappers` opens what is saved. `retention` returns the policy in force."""
        self._retention = retention
        self._extensions = extensions
        self._replicator = replicator
        self._writer = writer
        self._keyring_at = keyring_at
        self._wrappers = wrappers
        self._spool_dir = spool_dir
        self._cluster = cluster
        self._node = node

    @property
    def key_ids(self) -> str:
        """The ids of the keys that open a new snapshot, in the form of `Run.key_ids`."""
        return ",".join(sorted({wrapper.key_id for wrapper in self._wrappers}))

    def save(
        self,
        target: Path | str | BinaryIO,
        *,
        encrypted: bool = True,
        overwrite: bool = False,
        actor: Actor = OPERATOR,
    ) -> Snapshot:
        """A verified archive at `target`. Raises CommandRejected denied, NoKey, FileFault, and
        NotApplied when the before_save hook of an extension fails."""
        check_right(actor, "save", "snapshot", "*")
        if not (isinstance(target, str | Path) or hasattr(target, "write")):
            raise UsageError(f"target is {target!r}, neither a path nor a file")
        if not encrypted:  # whoever gets it can read every row
            check_right(actor, "read", "snapshot", "*")
        if encrypted and not self._wrappers:
            raise NoKey(
                "this node was started without a backup key",
                hint="name its file in backup.encryption_key_file and restart the server: a reload "
                "does not take keys; heroctl key generate FILE makes one. An embedded node gets it "
                "by ControlPlane.open(key_file=FILE)",
            )
        if not self._replicator.status().cluster_id:
            raise ReadOnly("this node has not joined a cluster, so there is nothing to save")
        started_s = time.monotonic()
        for extension in self._extensions:
            try:
                extension.before_save()
            except HeroctlError:
                raise
            except Exception as error:
                what = f"the before_save hook of extension {extension.name} failed: {error!r}"
                raise NotApplied(
                    what, hint="nothing was saved: the service's log may say why"
                ) from error
        stale = not self._is_current()
        if not stale:
            self._writer.note(SaveSnapshot(self._node), actor)
        view, audit, status = between_entries(self._replicator, self._current, _CALL_S)
        keyring, now_ms = self._keyring_at(view), self._replicator.clock_ms()
        header = header_of(view, status, self._cluster, self._node, now_ms, stale=stale)
        saved, left_out = write_view(
            target,
            view,
            replace(header, retention=self._retention(), replaces=_find_replaces(view, header)),
            self._wrappers if encrypted else (),
            keyring,
            self._spool_dir,
            audit.head(),
            overwrite=overwrite,
            pause=PausesWhileBusy(lambda: self._replicator.machine.revision),
        )
        tables = {kind: view.count(kind) for kind in view.kinds if is_extension(kind)}
        counts = counts_of(view) | {kind: count for kind, count in tables.items() if count}
        view.release(let_others_run)
        for extension in self._extensions:
            try:
                extension.after_save(view.revision)
            except Exception:  # of somebody's code: the verified archive must not go
                log.exception("the after_save hook of extension %s failed", extension.name)
        return Snapshot(
            saved.size_bytes,
            saved.sha256,
            view.revision,
            stale,
            counts,
            time.monotonic() - started_s,
            left_out,
        )

    def _current(self) -> tuple[View, Audit, RaftStatus]:
        machine = self._replicator.machine
        return machine.view(), machine.audit.copy(), self._replicator.status()

    def _is_current(self) -> bool:
        """Whether a quorum confirmed that this copy has every acknowledged write."""
        try:
            self._replicator.read_barrier().result(_CALL_S)
        except (NotApplied, TimeoutError):
            return False
        return True


def _find_replaces(view: View, header: ManifestHeader) -> tuple[tuple[str, int], ...]:
    row = view.get(BACKUPS, REPLACES)
    if row is None:
        return ()
    timeline_id = format_timeline_id(header.cluster_id, *header.lineage[-1])
    return read_replaces(unpack(unpack(row)["record"]), timeline_id)


def header_of(
    view: View, status: RaftStatus, cluster: str, node: str, now_ms: int, *, stale: bool
) -> ManifestHeader:
    """The manifest's facts about a view."""
    index = status.applied_index
    return ManifestHeader(
        cluster_name=cluster,
        cluster_id=status.cluster_id,
        lineage=tuple((g.number, g.restore_id) for g in status.lineage),
        epoch=view.epoch,
        revision=view.revision,
        raft_index=index,
        raft_term=status.term,
        created_ms=now_ms,
        time_ms=view.time_ms,
        node=node,
        stale=stale,
    )


def write_view(
    target: Path | str | BinaryIO,
    view: View,
    header: ManifestHeader,
    wrappers: Sequence[Wrapper],
    keyring: Keyring | None,
    spool_dir: Path,
    audit_head: bytes,
    *,
    overwrite: bool = False,
    pause: Pause = no_pause,
) -> tuple[Saved, str | None]:
    """The archive of a view, and a warning of what it is without; without `wrappers` it is not
    encrypted. Every secret is opened once before it counts. `pause` is called between short steps:
    see write_archive."""

    def sections(secrets: Section | None = None) -> list[Section]:
        """All of the view; their rows can be read once."""
        found = [_section(*each, view, keyring if wrappers else None) for each in _sections(view)]
        return [secrets if secrets and each.name == "secrets" else each for each in found]

    write = partial(
        write_archive,
        target,
        header=header,
        wrappers=wrappers,
        spool_dir=spool_dir,
        overwrite=overwrite,
        unencrypted=not wrappers,
        audit_head=audit_head,
        checks={"secrets": opens(keyring)},
        pause=pause,
    )
    try:
        return write(sections()), None
    except ClosedVersion:
        assert keyring is not None, "without one no value opens"
    left_out: list[str] = []
    rows = without_closed(view.items("secrets"), keyring, left_out)
    secrets = Section("secrets", SECTIONS["secrets"], rows, view.count("secrets"))
    saved = write(sections(secrets))
    log.warning("%s", warning(left_out))
    return saved, warning(left_out)


def counts_of(view: View) -> dict[str, int]:
    """What the three lines of `snapshot save` count; rules are those of all policies."""
    policies = (unpack(row) for _, row in view.items("acl", POLICY_PREFIX))
    return {
        "jobs": view.count("jobs"),
        "secrets": view.count("secrets"),
        "acl_rules": sum(len(policy["rules"]) for policy in policies),
        "nodes": view.count("nodes"),
    }


def keyring_of(view: View, keys: Sequence[BackupKey]) -> Keyring | None:
    """The keyring in a stored state, None before the first secret. NoKey, WrongKey, Damaged."""
    row = view.get("keyring", KEYRING_KEY)
    return None if row is None else Keyring.unwrap(unpack(row)["wrapped"], keys)


def _sections(view: View) -> list[tuple[str, int]]:
    standard = [(name, version) for name, version in SECTIONS.items() if name != DIGESTS]
    return standard + [
        (kind, view.versions.get(kind, 1)) for kind in view.kinds if is_extension(kind)
    ]


def _section(name: str, version: int, view: View, keyring: Keyring | None) -> Section:
    if name == "keyring" and keyring is not None:
        # Inside the encryption the keyring stands open: archive and backup key are enough on new
        # machines. Without encryption only the wrapped row goes along.
        records: Iterable[tuple[str, bytes]] = [(KEYRING_KEY, keyring.export())]
        return Section(name, version, records)
    return Section(name, version, view.items(name), view.count(name), view.fingerprint(name))


class ClosedVersion(Exception):
    """A former version of a secret does not open."""


def opens(keyring: Keyring | None) -> Callable[[str, bytes], None]:
    """A check that a stored secret opens; ClosedVersion when its value does, and a former one does
    not."""

    def check(name: str, row: bytes) -> None:
        if keyring is None:
            raise Damaged(f"secret {name}: the cluster has no keyring")
        fields = unpack(row)
        try:
            keyring.open(name, fields["sealed"])
        except ArchiveError as error:
            error.hint = "put this secret again: heroctl secret put -f FILE"
            raise
        if HISTORY in fields:
            _, *former = sealed_texts(fields)
            if not all(_does_open(keyring, name, sealed) for sealed in former):
                raise ClosedVersion(name)

    return check


def without_closed(
    rows: Iterable[tuple[str, bytes]], keyring: Keyring, left_out: list[str]
) -> Iterator[tuple[str, bytes]]:
    """The rows of secrets without the former versions that do not open; their names go into
    `left_out`."""
    for name, row in rows:
        fields = unpack(row)
        former = [(data, unpack(data)) for data in fields.pop(HISTORY, ())]
        kept = [data for data, old in former if _does_open(keyring, name, old["sealed"])]
        if len(kept) == len(former):
            yield name, row
            continue
        left_out += [f"{name} version {old['version']}" for data, old in former if data not in kept]
        yield name, pack(dict(sorted({**fields, **({HISTORY: kept} if kept else {})}.items())))


def warning(left_out: list[str]) -> str:
    """What an operator has to know of them."""
    more = f" and {len(left_out) - _NAMED_MAX} more" if len(left_out) > _NAMED_MAX else ""
    named = ", ".join(left_out[:_NAMED_MAX])
    return (
        f"saved without former versions of secrets that do not open: {named}{more}; "
        "to be rid of them delete the secret and put it again"
    )


def _does_open(keyring: Keyring, name: str, sealed: bytes) -> bool:
    try:
        keyring.open(name, sealed)
    except ArchiveError:
        return False
    return True
