"""What a restore would do, as a value: the dry run prints it, the executor takes it. Pure.

Which generation comes next and what is to do afterwards; what speaks against it is decided in
preflight.py. The facts come from the archive, the data folder and the peers; nothing here looks.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final

from ..backup.timelines import list_ancestry
from ..base.clock import is_misdated, rfc3339
from ..base.formatting import age
from ..errors import CommandRejected
from ..raft.members.membership import EMPTY, Configuration
from ..raft.network.handshake import Lineage, contains
from ..snapshot.manifest import ManifestHeader
from ..state.extensions import SETTINGS, is_extension
from .facts import METRICS, ArchiveFacts, Loss, Peer, Present, Refusal, RestoreOptions, StoredEnds
from .preflight import is_finishing, is_foreign, refusals_of, start_and_stop, warnings_of
from .revisions import choose_revision

_NOT_LISTED: Final = StoredEnds()
COPY_PREFIX: Final = "before-restore-"  # of the names of safety copies
NOT_IN_ARCHIVE: Final = (
    "server.yaml",
    "TLS keys",
    "the backup key",
    "logs",
    "the audit log",
    "records of backup runs and restore tests",
)
_AGAIN: Final = "the restore has changed nothing: run it again and look at the new plan"
_OR_LOSE: Final = (
    "; with --yes --confirm-cluster NAME all that is written meanwhile is lost, and counted in the "
    "report"
)


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """All that `execute` does and all that the operator should know before."""

    archive: ArchiveFacts
    present: Present
    options: RestoreOptions
    restore_id: str  # also that of the new generation, where there is one
    now_ms: int
    lineage: Lineage  # of the new generation, its own link last
    cluster_id: str
    cluster_name: str
    parent: Configuration
    revision: int
    epoch: int
    time_ms: int
    losses: tuple[Loss, ...]
    revived_tokens: int
    warnings: tuple[str, ...]
    refusals: tuple[Refusal, ...]
    nodes: Mapping[str, str]  # name → what becomes of it
    next_steps: tuple[str, ...]
    was_shown: bool = False  # to who said yes: nothing may be lost that it does not say
    stored: StoredEnds = _NOT_LISTED

    @property
    def generation(self) -> int:
        return self.lineage[-1][0]

    @property
    def copy_name(self) -> str:
        """The file name of the archive of the state before."""
        return f"{COPY_PREFIX}{self.generation}-{self.restore_id}.tar.gz"

    @property
    def is_foreign(self) -> bool:
        """Whether the archive is of another cluster than the folder."""
        return is_foreign(self.archive, self.present)

    @property
    def is_rehearsal(self) -> bool:
        """Whether the restored cluster is a rehearsal. One that was stays one."""
        return self.options.rehearsal or self.present.is_rehearsal

    @property
    def is_finishing(self) -> bool:
        """Whether an earlier run did all of this, or all but the receipt."""
        return is_finishing(self.archive, self.present, self.options)

    @property
    def done(self) -> Mapping[str, Any]:
        """The receipt that counts afterwards: an earlier run's when nothing else is to do."""
        if self.is_finishing:
            return self.present.unfinished or self.present.receipt
        return self.receipt()

    @property
    def age_s(self) -> int:
        """How old the archive is."""
        return max(0, self.now_ms - self.archive.header.created_ms) // 1000

    def receipt(self) -> dict[str, Any]:
        """What receipt.json says afterwards."""
        return {
            "archive": self.archive.path,
            "archive_sha256": self.archive.sha256,
            "cluster_id": self.cluster_id,
            "epoch": self.epoch,
            "forced": self.options.force_bootstrap,
            "former": self._former,
            "generation": self.generation,
            "paused": self.options.paused,
            **({"rehearsal": True} if self.is_rehearsal else {}),
            "restore_id": self.restore_id,
            "restored_at": rfc3339(self.now_ms),
            "revision": self.revision,
            "revoke_tokens": self.options.revoke_tokens,
            "undo": self.options.undo,
            "without": sorted(self.archive.left_out),
        }

    @property
    def _former(self) -> str | None:
        """The folder of the generation that an undo takes its rows from."""
        if self.options.undo:
            return (self.present.unfinished or self.present.receipt).get("former")
        if not self.present.lineage:
            return None
        return "{}-{}".format(*self.present.lineage[-1])


def make_plan(
    archive: ArchiveFacts,
    present: Present,
    peers: Sequence[Peer],
    options: RestoreOptions,
    *,
    restore_id: str,
    now_ms: int,
    losses: tuple[Loss, ...] = (),
    revived_tokens: int = 0,
    warnings: tuple[str, ...] = (),
    stored: StoredEnds = _NOT_LISTED,
) -> RestorePlan:
    """The plan for these facts; `refusals` is empty when it may be executed."""
    head = archive.header
    foreign = is_foreign(archive, present)
    time_ms, told = _time_of(head, present, options, now_ms)
    ours = [peer for peer in peers if peer.cluster_id in (head.cluster_id, present.cluster_id)]
    parent_lineage = head.lineage if foreign else _parent_lineage(present, archive)
    parent = EMPTY if foreign else _parent(present, parent_lineage)
    plan = RestorePlan(
        archive=archive,
        present=present,
        options=options,
        restore_id=restore_id,
        now_ms=now_ms,
        lineage=(*parent_lineage, (_next_number(archive, present, ours, stored), restore_id)),
        cluster_id=head.cluster_id,
        cluster_name=present.cluster_name or head.cluster_name,
        parent=parent,
        revision=_revision_of(archive, present, stored, options, now_ms),
        stored=stored,
        epoch=max(head.epoch, present.epoch) + 1,
        time_ms=time_ms,
        losses=losses,
        revived_tokens=0 if options.revoke_tokens else revived_tokens,
        warnings=(
            *warnings,
            *warnings_of(archive, present),
            *stored.warnings,
            *_find_newer_state(head, stored, options),
            *told,
        ),
        refusals=refusals_of(archive, present, ours, options),
        nodes=_fates(present, parent, foreign=foreign),
        next_steps=_next_steps(
            present, parent, options, start_and_stop(archive, present, options)[0], foreign=foreign
        ),
    )
    return _online(plan) if options.online else plan


def _find_newer_state(
    head: ManifestHeader, stored: StoredEnds, options: RestoreOptions
) -> list[str]:
    """Return a warning if a destination has a later state of the archive's cluster."""
    given_up, generation = dict(head.replaces), head.lineage[-1][0] if head.lineage else 0
    newer = [
        end
        for end in stored.ends
        if end.timeline.startswith(f"{head.cluster_id[:12]}-")
        and (end.generation, end.revision) > (generation, head.revision)
        and end.revision > given_up.get(end.timeline, 0)
    ]
    if options.newest:
        # --latest has weighed the timelines and reported gaps, but --dest hides other destinations.
        has_gap = head.made_of is not None and head.made_of.behind_hole
        own = list_ancestry(head.cluster_id, head.lineage)[-1:]
        newer = [end for end in newer if end.timeline in own and not has_gap]
    if not newer or options.undo:
        return []
    end = max(newer)
    text = f"{end.destination} has a newer state, revision {end.revision} of {rfc3339(end.time_ms)}"
    return [text if options.newest else f"{text}; --latest restores the newest one"]


def stays_in_timeline(archive: ArchiveFacts, present: Present, options: RestoreOptions) -> bool:
    """Return whether a running cluster restores an archive of its own current timeline."""
    is_same = archive.header.cluster_id == present.cluster_id
    return options.online and is_same and archive.lineage[-1:] == present.lineage[-1:]


def _revision_of(
    archive: ArchiveFacts,
    present: Present,
    stored: StoredEnds,
    options: RestoreOptions,
    now_ms: int,
) -> int:
    """Return the revision at which the state continues. Only a running cluster knows how far its
    own timeline got; every other restore has to jump."""
    head = archive.header
    if stays_in_timeline(archive, present, options):
        return max(head.revision, present.revision)
    # A restored directory that has not been started still has the time of its archive.
    restored_at = present.receipt.get("restored_at") if present.untouched else None
    present_ms = present.time_ms
    if restored_at is not None:
        present_ms = max(present_ms, int(datetime.fromisoformat(restored_at).timestamp()) * 1000)
    known = [(head.revision, head.created_ms), (present.revision, present_ms)]
    return choose_revision(now_ms, [*known, *((e.revision, e.time_ms) for e in stored.ends)])


def _time_of(
    head: ManifestHeader, present: Present, options: RestoreOptions, now_ms: int
) -> tuple[int, list[str]]:
    """The time of the restored state, and what is to be told of it. It goes on from where it was,
    unless a wrong clock had put it far ahead: then the new generation begins at the real time. That
    is not before the archive was made, for it may be this clock that is wrong."""
    state_ms, real_ms = max(head.time_ms, present.time_ms), max(now_ms, head.created_ms)
    if is_misdated(state_ms, real_ms) and not options.online:
        ahead = age((state_ms - real_ms) // 1000)
        back = f"it begins at {rfc3339(real_ms)}, and metrics dated later are left out"
        return real_ms, [f"the state's time was {ahead} ahead: {back}"]
    if is_misdated(state_ms, now_ms):
        ahead = age((state_ms - now_ms) // 1000)
        return state_ms, [f"the state's time will be {ahead} ahead of this machine's clock"]
    return state_ms, []


def _online(plan: RestorePlan) -> RestorePlan:
    """The same for a cluster that runs: it stays what it is, with other rows."""
    present, options = plan.present, plan.options
    tokens = "no token is valid afterwards" if options.revoke_tokens else "tokens are the archive's"
    fate = "takes the restored state and goes on"
    steps = [f"{tokens}: on the machine of a node, without one, heroctl acl token list"]
    if options.paused:
        steps.append("when all is as it should be: heroctl cluster resume")
    return replace(
        plan,
        lineage=present.lineage,
        cluster_id=present.cluster_id or "",
        parent=EMPTY,
        nodes=dict.fromkeys(sorted({present.node_name, *present.others}), fate),
        next_steps=tuple(steps),
    )


def _next_number(
    archive: ArchiveFacts, present: Present, peers: Sequence[Peer], stored: StoredEnds
) -> int:
    """Return a generation above all that the archive, directory, peers and destinations show."""
    lineages = [present.lineage, archive.lineage, *(peer.lineage for peer in peers)]
    numbers = [number for lineage in lineages for number, _ in lineage]
    numbers += [end.generation for end in stored.ends]
    return max(*numbers, int(present.receipt.get("generation", 0)), 0) + 1


def _parent(present: Present, lineage: Lineage) -> Configuration:
    """Who must not go on beside the new generation. An archive that continues the folder's lineage
    comes from a generation whose voters nobody here knows: then the folder's are only asked."""
    if lineage == present.lineage:
        return present.fence
    members = present.fence.members.items()
    return Configuration({m: replace(s, voter=False) for m, s in members})


def _parent_lineage(present: Present, archive: ArchiveFacts) -> Lineage:
    """The longer lineage when one contains the other. Otherwise the folder's: its old peers must
    see that the new generation continues theirs."""
    if not present.lineage or contains(archive.lineage, present.lineage):
        return archive.lineage
    return present.lineage


def _others(present: Present, parent: Configuration) -> list[str]:
    """The names of all nodes that are known here, but this one."""
    configurations = (present.members, parent)
    names = {spec.name for each in configurations for spec in each.members.values()}
    return sorted(names - {present.node_name})


def _fates(present: Present, parent: Configuration, *, foreign: bool) -> dict[str, str]:
    """What becomes of each known node. Members of another cluster follow no restore of this one."""
    here = "takes the restored state, as the only voter until others join"
    other = "puts its data into quarantine and joins as a new member"
    if foreign:
        other = "stays in its cluster, until its data folder is moved away"
    return {present.node_name: here, **dict.fromkeys(_others(present, parent), other)}


OTHERS_GONE: Final = (
    "if most of the other disks are lost: heroctl cluster resume --others-destroyed "
    "(no backup begins before)"
)


def _next_steps(
    present: Present, parent: Configuration, options: RestoreOptions, start: str, *, foreign: bool
) -> tuple[str, ...]:
    """One line for each node, in the order in which they must be done."""
    here, then = present.node_name, "then: move its data folder away, " if foreign else "then: "
    steps = [] if present.runs else [f"on {here}, first: {start}"]
    if not present.is_alone:  # that one elects itself at once, and may not have a socket
        steps.append(f"on {here}: heroctl status # wait for a leader")
    others = [f"on {name}, {then}{start}" for name in _others(present, parent)]
    if present.is_empty:
        others.append(f"on each other node, then: {start}")
    if others and present.unapplied is not None:
        others.append("if one stops at the same log entry: move its data directory away first")
    steps += others
    if others and not options.rehearsal:
        steps.append(OTHERS_GONE)
    if options.paused:
        steps.append(f"on {here}, when all is as it should be: heroctl cluster resume")
    return tuple(steps)


def refuse_other_plan(shown: RestorePlan, plan: RestorePlan) -> None:
    """CommandRejected conflict for a plan that does or loses something else than the shown one."""
    refuse_more_losses(shown, plan.losses)
    if _essence(shown) != _essence(plan):
        raise CommandRejected(
            "conflict",
            "the state is not as it was when this plan was made",
            hint=_AGAIN,
        )


def refuse_more_losses(shown: RestorePlan, losses: Sequence[Loss]) -> None:
    """CommandRejected conflict for losses that the shown plan does not have; those of metrics,
    which come every minute, do not count."""
    before, now = _missed(shown.losses), _missed(losses)
    kinds = sorted(before.keys() | now.keys(), key=lambda kind: (is_extension(kind), kind))
    changed = [
        "settings" if kind == SETTINGS else kind
        for kind in kinds
        if before.get(kind) != now.get(kind)
    ]
    if changed:
        raise CommandRejected(
            "conflict",
            f"{' and '.join(changed)} changed since this plan was made",
            hint=_AGAIN + (_OR_LOSE if shown.options.online else ""),
        )


def _missed(losses: Sequence[Loss]) -> dict[str, Loss]:
    return {loss.kind: loss for loss in losses if loss.kind != METRICS}


def _essence(plan: RestorePlan) -> object:
    """What must be the same. A cluster that serves is written all the time, so only losses count
    there. How much of a log is known to be committed says nothing about the state."""
    if plan.options.online:
        return plan.archive, plan.options, plan.lineage, plan.revived_tokens
    present = replace(plan.present, doubtful=0)
    return replace(plan, present=present, warnings=(), was_shown=False)
