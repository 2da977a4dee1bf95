"""What is known before a restore: the archive's facts, the folder's, the peers', the operator's.

Values only; plan.py makes a plan of them, preflight.py says what speaks against it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from ..errors import UsageError
from ..raft.members.membership import EMPTY, Configuration
from ..raft.network.handshake import Lineage
from ..snapshot.manifest import ManifestHeader
from ..state.extensions import is_extension

METRICS: Final = "metrics"


@dataclass(frozen=True, slots=True)
class ArchiveFacts:
    """What the archive says of itself; it has been verified in full. When a restore is undone, the
    former generation takes its place: `path` is its folder, `sha256` stands for its rows."""

    path: str
    sha256: str
    size_bytes: int
    header: ManifestHeader
    encrypted: bool
    counts: Mapping[str, int]  # jobs, secrets, acl_rules, nodes, and rows of other sections
    keys: tuple[str, ...] = ()  # ids of those that open it and are here
    left_out: Mapping[str, int] = field(default_factory=dict)  # rows of the sections in `without`
    versions: Mapping[str, int] = field(default_factory=dict)  # of extensions that wrote its rows

    @property
    def lineage(self) -> Lineage:
        return self.header.lineage


@dataclass(frozen=True, slots=True)
class Present:
    """The data folder before the restore. `cluster_id` is None when it holds no generation, and
    `unreadable` says why its state could not be read. `unapplied` names the log entries that its
    state lacks because the first of them cannot be applied.

    `fence` are the voters of the generation that must not go on beside the new one, `known_term`
    and `known_index` the last log entry of it that this node has. `doubtful` writes were never seen
    committed here, so maybe nobody was told that they were done. `unfinished` is the receipt of a
    restore that was killed after its switch; `untouched` tells that the restored generation has
    not been started yet. `runs` is True for a running node that restores itself.
    """

    node_name: str
    member_id: str
    cluster_name: str
    cluster_id: str | None = None
    lineage: Lineage = ()
    members: Configuration = EMPTY
    fence: Configuration = EMPTY
    known_term: int = 0
    known_index: int = 0
    doubtful: int = 0
    revision: int = 0
    epoch: int = 0
    time_ms: int = 0
    counts: Mapping[str, int] = field(default_factory=dict)
    unreadable: str | None = None
    unapplied: str | None = None
    receipt: Mapping[str, Any] = field(default_factory=dict)
    unfinished: Mapping[str, Any] = field(default_factory=dict)
    untouched: bool = False
    runs: bool = False
    is_rehearsal: bool = False

    @property
    def is_empty(self) -> bool:
        return self.cluster_id is None

    @property
    def is_alone(self) -> bool:
        """Whether this is a node that no other one can reach: it has no address."""
        me = self.members.members.get(self.member_id)
        return me is not None and not me.address

    @property
    def others(self) -> list[str]:
        """The names of the other members of the present generation."""
        members = self.members.members.items()
        return sorted(spec.name for member_id, spec in members if member_id != self.member_id)


@dataclass(frozen=True, slots=True)
class Peer:
    """A node that answered when it was asked."""

    address: str
    name: str
    cluster_id: str
    has_quorum: bool
    lineage: Lineage = ()


@dataclass(frozen=True, slots=True, order=True)
class TimelineEnd:
    """The newest object of one timeline at a destination."""

    generation: int
    revision: int
    time_ms: int
    timeline: str = field(default="", compare=False)  # empty if only the object's name is known
    destination: str = field(default="", compare=False)


@dataclass(frozen=True, slots=True)
class StoredEnds:
    """What a listing of the destinations found. `warnings` name those that were not checked."""

    ends: tuple[TimelineEnd, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """What the operator said. `archive_name` is theirs for the archive, where what is read is only
    a copy of it. `by` is who they are, for the audit log. `undo`: the rows are those that the
    folder had before its newest restore. UsageError for a section in `without` that no cluster can
    miss.

    `plan` is the restore id of the plan that they said yes to, `present_epoch` that of the running
    cluster when they looked at it, `file_key` the archive's own key where that came with it. Those
    that are not compared say nothing of what is restored."""

    force_bootstrap: bool = False
    newest: bool = False  # nobody named the archive
    confirm_cluster: str | None = None
    expect_sha256: str | None = None
    revoke_tokens: bool = False
    undo: bool = False
    online: bool = False  # into the running cluster
    paused: bool = False  # what a leader does on its own rests until somebody resumes
    archive_name: str | None = None
    by: str = ""
    has_unit: bool = True  # systemd runs the servers, so it is what starts and stops them
    in_service: bool = False  # the program that asks will carry the node
    without: tuple[str, ...] = ()  # sections whose rows do not come back
    extensions: Mapping[str, int] = field(default_factory=dict)  # of the running node, as versions
    encrypted: bool = field(default=True, compare=False)  # no other archive is taken
    dry_run: bool = field(default=False, compare=False)
    plan: str | None = field(default=None, compare=False)
    file_key: bytes | None = field(default=None, compare=False, repr=False)
    present_epoch: int | None = field(default=None, compare=False)
    rehearsal: bool = False  # the cluster never writes to a destination or sends alerts

    def __post_init__(self) -> None:
        if self.rehearsal and (self.online or self.force_bootstrap):
            raise UsageError(
                "--rehearsal excludes --online and --force-bootstrap",
                hint="restore the rehearsal into an empty data directory; it stays a rehearsal "
                "when you practice those two on it",
            )
        for section in self.without:
            if section != METRICS and not is_extension(section):
                raise UsageError(
                    f"{section} cannot be left out",
                    hint="only metrics and extensions can: --without metrics, --without ext-NAME",
                )


FATES: Final = ("dropped", "changed", "returned")


@dataclass(frozen=True, slots=True)
class Loss:
    """How the rows of one kind differ: only in the present state, in both but different, only in
    the archive. `names` has those of which there are few, by the field that counts them. `digest`
    stands for the writes that are lost or undone: with another one, others are."""

    kind: str
    dropped: int
    changed: int
    returned: int
    names: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    digest: int = 0


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why the restore is not done, and the way out."""

    message: str
    hint: str
