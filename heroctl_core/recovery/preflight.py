"""What speaks against a restore, and the way out of each: reasons and warnings. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ..base.formatting import counted, in_command
from ..raft.network.handshake import contains
from ..state.extensions import PREFIX, is_opaque
from .facts import ArchiveFacts, Peer, Present, Refusal, RestoreOptions

# By RestoreOptions.has_unit.
START: Final = {True: "sudo systemctl start heroctl-server", False: "heroctl server --config FILE"}
STOP: Final = {True: "sudo systemctl stop heroctl-server", False: "end its process, heroctl server"}
# Of nodes that live in another program.
START_SERVICE: Final = "start the service that carries it"
STOP_SERVICE: Final = "end the service that carries it"
ID_CHARACTERS_MIN: Final = 8


def start_and_stop(
    archive: ArchiveFacts, present: Present, options: RestoreOptions
) -> tuple[str, str]:
    """How people start and stop a node. One that nobody can reach, or whose rows only an extension
    understands, is carried by another program."""
    has_extension = any(map(is_opaque, (*archive.counts, *present.counts)))
    if options.in_service or present.is_alone or has_extension:
        return START_SERVICE, STOP_SERVICE
    return START[options.has_unit], STOP[options.has_unit]


def is_foreign(archive: ArchiveFacts, present: Present) -> bool:
    """Whether the folder belongs to another cluster than the archive."""
    return present.cluster_id not in (None, archive.header.cluster_id)


def confirms(given: str, name: str, cluster_id: str, *, foreign: bool) -> bool:
    """Whether these words mean the restored cluster. `cluster_id` is the archive's, and its first
    characters always do. The name does where both sides are the same cluster: a script says it
    each time, and two clusters may have one name, so it never means a foreign archive."""
    if given == name and not foreign:
        return True
    return len(given) >= ID_CHARACTERS_MIN and cluster_id.startswith(given)


def refusals_of(
    archive: ArchiveFacts, present: Present, peers: Sequence[Peer], options: RestoreOptions
) -> tuple[Refusal, ...]:
    found = [_refuse_digest(archive, options), _refuse_name(archive, present, options)]
    found += [_refuse_sections(archive, options), _refuse_versions(archive, options)]
    found += [_refuse_rehearsal_change(present, options)]
    start, stop = start_and_stop(archive, present, options)
    if not is_finishing(archive, present, options):
        found += [_refuse_peers(peers, options, stop)]
        found += [_refuse_again(archive, present, options, start)]
        found += [_refuse_joined(present, options)]
    return tuple(refusal for refusal in found if refusal is not None)


def is_finishing(archive: ArchiveFacts, present: Present, options: RestoreOptions) -> bool:
    """Whether the same restore was done before and no node was started since. A plain one that has
    its receipt is done anew: the operator asked, and nothing is lost by it."""
    if not present.untouched or not (present.unfinished or options.force_bootstrap):
        return False
    receipt = present.unfinished or present.receipt
    return (
        receipt.get("archive_sha256") == archive.sha256
        and receipt.get("revoke_tokens") == options.revoke_tokens
        and receipt.get("paused", False) == options.paused
        and receipt.get("without", []) == sorted(archive.left_out)
    )


def _refuse_rehearsal_change(present: Present, options: RestoreOptions) -> Refusal | None:
    """Refuse to turn a real cluster into a rehearsal, or to mistake a rehearsal for a real one."""
    if options.rehearsal and not (present.is_empty or present.is_rehearsal):
        return Refusal(
            "a rehearsal needs an empty data directory, and this one belongs to a real cluster",
            "give the rehearsal its own server.yaml and data directory",
        )
    is_plain = not (options.online or options.force_bootstrap or options.undo)
    if present.is_rehearsal and is_plain and not options.rehearsal:
        return Refusal(
            "this data directory belongs to a rehearsal",
            "add --rehearsal; for a real recovery, restore into an empty data directory",
        )
    return None


def _refuse_digest(archive: ArchiveFacts, options: RestoreOptions) -> Refusal | None:
    wanted = options.expect_sha256
    if wanted is None or wanted.lower() == archive.sha256:
        return None
    return Refusal(
        f"{archive.path} has the sha256 {archive.sha256}, expected was {wanted}",
        "this is another file than the one you mean: compare with heroctl snapshot inspect",
    )


def _refuse_sections(archive: ArchiveFacts, options: RestoreOptions) -> Refusal | None:
    missing = sorted({*options.without} - {*archive.left_out})
    if not missing:
        return None
    return Refusal(
        f"there is no {' and no '.join(missing)} in the archive",
        "heroctl snapshot inspect FILE shows those that it has; leave the --without out",
    )


def _refuse_versions(archive: ArchiveFacts, options: RestoreOptions) -> Refusal | None:
    """A running node would stop over rows that its extension misreads. A stopped one says so at its
    start: only the service knows its versions."""
    for section, version in archive.versions.items():
        name, known = section.removeprefix(PREFIX), options.extensions.get(section, version)
        if known < version:
            return Refusal(
                f"rows of extension {name} were written by version {version}, this node has "
                f"version {known}",
                f"start it with version {version} or a newer one, or restore "
                f"--without {in_command(section)}",
            )
    return None


def _refuse_name(
    archive: ArchiveFacts, present: Present, options: RestoreOptions
) -> Refusal | None:
    name, head = present.cluster_name or archive.header.cluster_name, archive.header
    given, foreign = options.confirm_cluster, is_foreign(archive, present)
    if given is None and not foreign:
        return None
    if given is not None and confirms(given, name, head.cluster_id, foreign=foreign):
        return None
    if not foreign:
        return Refusal(
            f"--confirm-cluster says {given}, this is cluster {name}",
            "check that you are on the right machine and in the right data folder",
        )
    return Refusal(
        f"the archive is of another cluster: id {head.cluster_id} ({head.cluster_name}), "
        f"the folder has {present.cluster_id} ({name})",
        f"if all of {name} shall be replaced by it, give the archive's id, as a name is not "
        f"enough: --confirm-cluster {in_command(head.cluster_id[:ID_CHARACTERS_MIN])}",
    )


def _refuse_peers(peers: Sequence[Peer], options: RestoreOptions, stop: str) -> Refusal | None:
    serving = [f"{peer.name} ({peer.address})" for peer in peers if peer.has_quorum]
    if serving:
        return Refusal(
            f"the cluster serves with a quorum: {', '.join(serving)}", _around_quorum(options, stop)
        )
    if peers and not options.force_bootstrap:
        up = ", ".join(f"{peer.name} ({peer.address})" for peer in peers)
        return Refusal(
            f"nodes of this cluster are running: {up}",
            f"stop them first: {stop}; if they have lost their quorum for good: "
            f"{'--force' if options.undo else '--force-bootstrap'}",
        )
    return None


def _around_quorum(options: RestoreOptions, stop: str) -> str:
    """How to go back although the cluster serves, which nothing overrides."""
    if options.undo:
        return f"nothing overrides a serving quorum; stop them first: {stop}"
    instead = " in place of --force-bootstrap" if options.force_bootstrap else ""
    return f"say --online on one of them{instead}: nobody has to stop; or stop them first: {stop}"


def _refuse_joined(present: Present, options: RestoreOptions) -> Refusal | None:
    """Others have put their old data away for the restored generation, and may have written."""
    if not options.undo or options.force_bootstrap or not present.others:
        return None
    return Refusal(
        f"{', '.join(present.others)} joined the restored generation: what was written there since "
        "would be lost",
        "if that is what you want, stop all nodes and say --force; the safety copy keeps it",
    )


def _refuse_again(
    archive: ArchiveFacts, present: Present, options: RestoreOptions, start: str
) -> Refusal | None:
    """The same forced restore twice is an accident: a unit file with the flag in it."""
    receipt = present.unfinished or present.receipt
    link = (receipt.get("generation"), receipt.get("restore_id"))
    # --latest finds another archive each time: the backups that were made since.
    newest = options.newest and not present.runs and link in archive.lineage
    is_same = receipt.get("archive_sha256") == archive.sha256
    again = is_same or (newest and receipt.get("forced"))
    if not options.force_bootstrap or not again or link not in present.lineage:
        return None
    look = "heroctl status shows it" if present.runs else f"start it: {start}"
    which = "this" if is_same else "the then newest"
    when = receipt.get("restored_at")
    return Refusal(
        f"{which} archive was restored here at {when} as generation {link[0]}, which this folder "
        "still holds; once more would drop what was written since",
        f"{look}. If you do mean it: stop all nodes and restore without --force-bootstrap",
    )


def warnings_of(archive: ArchiveFacts, present: Present) -> list[str]:
    found = []
    if archive.header.stale:
        found.append(
            "the archive was saved without a quorum: it may lack writes that were acknowledged"
        )
    if not archive.encrypted:
        found.append("the archive is not encrypted: nothing proves who wrote it")
    if present.cluster_name not in ("", archive.header.cluster_name):
        found.append(
            f"the archive was saved in cluster {archive.header.cluster_name}: here the name stays "
            f"{present.cluster_name}"
        )
    if present.unreadable is not None:
        found.append(
            f"the present state cannot be read ({present.unreadable}): "
            "what is lost is not known, and there is no safety copy"
        )
    if present.unapplied is not None:
        found.append(
            f"the present state is known only up to revision {present.revision}: the list of "
            f"losses and the safety copy do not cover {present.unapplied}"
        )
    if present.doubtful:
        found.append(
            f"{counted(present.doubtful, 'write')} may not have been acknowledged; "
            f"{'it is' if present.doubtful == 1 else 'they are'} kept in the safety copy"
        )
    related = contains(archive.lineage, present.lineage) or contains(
        present.lineage, archive.lineage
    )
    if not present.is_empty and present.cluster_id == archive.header.cluster_id and not related:
        found.append("the archive comes from a restore that this folder knows nothing of")
    return found
