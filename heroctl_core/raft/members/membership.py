"""The Raft configuration and the choice of the next membership change.

One voter is added or removed at a time (Raft thesis 4.1). A membership entry carries the whole
configuration, and the latest one in the log is in effect, committed or not. It also lists removed
members and where they were removed, so that a returning node can learn why it is refused. This
module is pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import field, replace
from typing import Any, Final

from ...base import codec
from ...base.deferred import dataclass
from ...config.peers import derive_node_name

KEPT_REMOVED: Final = 64  # How many removed members, and how many revocations, are remembered.
_REMOVED: Final = "removed"  # Stored next to the member ids, which are hex and cannot clash.
# This prefix plus a node name denotes all of that node's certificates. Revocations are stored with
# the removed members.
CERTIFICATE_PREFIX: Final = "certificate/"
# This prefix plus a key id denotes the certificates derived from that secrets key, which a revoked
# machine still has. No node name contains a colon.
KEY_PREFIX: Final = CERTIFICATE_PREFIX + "key:"


@dataclass(frozen=True, slots=True)
class MemberSpec:
    """One member's entry in the Raft configuration."""

    name: str
    address: str  # The host:port of its Raft listener.
    voter: bool


@dataclass(frozen=True, slots=True)
class Configuration:
    """The members of a Raft cluster. Equal configurations encode to equal bytes.

    Attributes:
        members: The members by id.
        removed: For each former member, the index of the entry that removed it, or 0 if that was
            before a restore. A key of CERTIFICATE_PREFIX plus a node name instead maps to the Unix
            time in seconds up to which that node's certificates are revoked.
    """

    members: Mapping[str, MemberSpec]
    removed: Mapping[str, int] = field(default_factory=dict)
    # Cached, because it is read on every iteration.
    voters: frozenset[str] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        voters = frozenset(m for m, spec in self.members.items() if spec.voter)
        object.__setattr__(self, "voters", voters)

    @property
    def quorum(self) -> int:
        """The number of voters that form a majority."""
        return len(self.voters) // 2 + 1

    def is_quorum(self, members: Iterable[str]) -> bool:
        """Check whether `members` include a majority of the voters."""
        return len(self.voters & set(members)) >= self.quorum

    def with_member(self, member_id: str, spec: MemberSpec) -> Configuration:
        return replace(self, members={**self.members, member_id: spec})

    def without_member(
        self, member_id: str, index: int, *, revoked_s: int | None = None
    ) -> Configuration:
        """Return a copy with a member removed by the log entry at `index`.

        If `revoked_s` is given, the member's certificates issued up to that time are revoked too.
        """
        members = {m: s for m, s in self.members.items() if m != member_id}
        all_removed = {**self.removed, member_id: index}
        if revoked_s is not None:
            all_removed[CERTIFICATE_PREFIX + self.members[member_id].name] = revoked_s
        oldest_first = sorted(all_removed, key=lambda key: all_removed[key])
        # Trim the two lists separately. A revocation's timestamp outranks every index, so enough
        # revocations would evict each removed member and let it join again.
        certificates = [key for key in oldest_first if key.startswith(CERTIFICATE_PREFIX)]
        former = [key for key in oldest_first if not key.startswith(CERTIFICATE_PREFIX)]
        kept = former[-KEPT_REMOVED:] + certificates[-KEPT_REMOVED:]
        return Configuration(members, {key: all_removed[key] for key in kept})

    def with_exposed_key(self, key_id: str) -> Configuration:
        """Return a copy which records that the machines revoked so far may have this key."""
        times_s = [at for name, at in self.removed.items() if name.startswith(CERTIFICATE_PREFIX)]
        return replace(self, removed={**self.removed, KEY_PREFIX + key_id: max(times_s)})

    def for_restored_member(self, member_id: str, spec: MemberSpec) -> Configuration:
        """Return the single-member configuration with which a restored generation starts.

        Removed members stay removed. Otherwise their old data directories would join the restored
        cluster as those of current members do.
        """
        # A revocation keeps its time. A log index means nothing in the new generation.
        removed = {
            key: at if key.startswith(CERTIFICATE_PREFIX) else 0
            for key, at in self.removed.items()
            if key != member_id
        }
        return Configuration({member_id: spec}, removed)

    def find_member_id(self, name_or_id: str) -> str | None:
        """Return the id of the member with this name or id, or None."""
        if name_or_id in self.members:
            return name_or_id
        return next((m for m, s in self.members.items() if s.name == name_or_id), None)

    def find_predecessor_id(self, name: str) -> str | None:
        """Return the id of the member that a new node called `name` would replace, or None.

        A member that has moved keeps its default name until it loses its disk, and then returns
        with the default name of its new address. An equal address alone proves nothing, because
        addresses are reused.
        """
        by_default_name = {derive_node_name(s.address): m for m, s in self.members.items()}
        by_name = {s.name: m for m, s in self.members.items()}
        return by_name.get(name) or by_default_name.get(name)

    def to_value(self) -> dict[str, dict[str, Any]]:
        """Return the configuration as plain dicts, for header.json and hello frames."""
        value: dict[str, dict[str, Any]] = {
            m: {"address": s.address, "name": s.name, "voter": s.voter}
            for m, s in sorted(self.members.items())
        }
        if self.removed:
            value[_REMOVED] = dict(sorted(self.removed.items()))
        return value

    def encode(self) -> bytes:
        return codec.pack(self.to_value())


EMPTY = Configuration({})


def find_unlisted_members(others: Mapping[str, str], peers: Mapping[str, str]) -> set[str]:
    """Return the names of the members that a node's configured peers no longer include.

    Both arguments map names to addresses, and exclude the node itself. The result is empty unless
    the peers could be the whole cluster: at least two, all of them members. A node that has joined
    may list only the member through which it did.
    """
    unlisted = {
        name
        for name, address in others.items()
        if name not in peers and address not in peers.values()
    }
    are_all_peers_members = len(others) - len(unlisted) == len(peers)
    if len(peers) >= 2 and are_all_peers_members:
        return unlisted
    return set()


def from_value(value: Mapping[str, Mapping[str, Any]]) -> Configuration:
    """Parse a configuration from plain dicts. Raise ValueError if it is invalid."""
    try:
        members = {
            str(m): MemberSpec(str(s["name"]), str(s["address"]), bool(s["voter"]))
            for m, s in sorted(value.items())
            if m != _REMOVED
        }
        removed = {str(m): int(index) for m, index in value.get(_REMOVED, {}).items()}
    except (TypeError, KeyError, AttributeError) as error:
        raise ValueError(f"invalid configuration: {error!r}") from error
    return Configuration(members, removed)


def decode(data: bytes) -> Configuration:
    """Decode a configuration from a log entry or snapshot. Raise ValueError if invalid."""
    value = codec.unpack(data)
    if not isinstance(value, dict):
        raise ValueError("invalid configuration: not a map")
    return from_value(value)


def is_configuration(data: bytes) -> bool:
    try:
        decode(data)
    except ValueError:
        return False
    return True


@dataclass(frozen=True, slots=True)
class Candidate:
    """A node that the leader can reach, member or not, as it describes itself."""

    name: str
    address: str  # Empty until the node has been reached at its advertised address.
    version: str = ""
    is_embedded: bool = False
    may_vote: bool = True  # False if it does not have the key to which the cluster is changing.
    newest_key_id: str = ""
    key_count: int = 0


def plan_next_membership_change(
    current: Configuration,
    candidates: Mapping[str, Candidate],
    caught_up: frozenset[str],
    answering: frozenset[str],
    missing: frozenset[str],
    index: int,
) -> Configuration | None:
    """Return the configuration after the next single membership change, or None.

    No change is made that would leave the voters without a responsive majority. The same rule
    applies when an operator removes a member. Otherwise a node that was given a member's name by
    mistake could replace a voter that the quorum needs.

    Args:
        current: The configuration in effect.
        candidates: The nodes that the leader can reach.
        caught_up: The members whose logs are nearly up to date.
        answering: The members that currently respond, including the leader.
        missing: The members that have been silent long enough to be replaced.
        index: The log index that the change would have.
    """
    changes = _iter_desired_membership_changes(
        current, candidates, caught_up & answering, missing, index
    )
    return next((change for change in changes if change.is_quorum(answering)), None)


def _iter_desired_membership_changes(
    current: Configuration,
    candidates: Mapping[str, Candidate],
    ready_members: frozenset[str],
    missing_members: frozenset[str],
    index: int,
) -> Iterator[Configuration]:
    """Yield the desirable membership changes in order of priority.

    A learner that is ready is promoted. A member with a new name or address keeps its id. A new
    node joins as a learner. If its predecessor is a missing member, that member is removed first,
    because one disk cannot be both (docs/internals/data-directory.md, "Identity").
    A removed member never returns.
    """
    for member_id, spec in sorted(current.members.items()):
        # The keys of a learner that has just reconnected are unknown until it is a candidate.
        may_vote = member_id in candidates and candidates[member_id].may_vote
        if not spec.voter and member_id in ready_members and may_vote:
            yield current.with_member(member_id, replace(spec, voter=True))
    by_name = {spec.name: m for m, spec in current.members.items()}
    for member_id, candidate in sorted(candidates.items()):
        name_holder = by_name.get(candidate.name)
        known = current.members.get(member_id)
        if known is not None:
            # A wrong address would isolate the member.
            address = candidate.address or known.address
            updated = replace(known, name=candidate.name, address=address)
            if updated != known and name_holder in (None, member_id):
                yield current.with_member(member_id, updated)
        elif member_id in current.removed or not candidate.address:
            continue
        elif (predecessor_id := current.find_predecessor_id(candidate.name)) is None:
            spec = MemberSpec(candidate.name, candidate.address, voter=False)
            yield current.with_member(member_id, spec)
        elif predecessor_id in missing_members:
            yield current.without_member(predecessor_id, index)


class ConfigurationLog:
    """The history of configurations in the log.

    The latest one is in effect, committed or not (Raft thesis 4.1). This also holds after a
    restart, a truncation or a snapshot (rows 1 and 2).
    """

    def __init__(self, index: int, configuration: Configuration) -> None:
        """Start with the configuration that was in effect at `index`."""
        self._entries: list[tuple[int, Configuration]] = [(index, configuration)]
        self.newest = configuration

    @property
    def newest_index(self) -> int:
        index, _ = self._entries[-1]
        return index

    def get_at_index(self, index: int) -> Configuration:
        return [c for at, c in self._entries if at <= index][-1]

    def record_append(self, index: int, data: bytes) -> None:
        self.newest = decode(data)
        self._entries.append((index, self.newest))

    def truncate_from(self, index: int) -> bool:
        """Drop the configurations from `index` onward and return whether there were any."""
        before = len(self._entries)
        while len(self._entries) > 1 and self.newest_index >= index:
            self._entries.pop()
        _, self.newest = self._entries[-1]
        return len(self._entries) != before

    def compact_to(self, index: int) -> None:
        """Drop the configurations that were superseded by the snapshot at `index`."""
        older = [(at, configuration) for at, configuration in self._entries if at <= index]
        newer = [(at, configuration) for at, configuration in self._entries if at > index]
        self._entries = [older[-1], *newer]
