"""Preflight checks for a restore: reasons to refuse it, with hints, and warnings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ..base.formatting import format_count, shell_quote
from ..raft.network.handshake import extends_lineage
from ..state.extensions import PREFIX, is_application_table
from .facts import ArchiveFacts, ProbedPeer, RestoreOptions, RestoreRefusal, TargetFacts

# These are keyed by RestoreOptions.has_unit.
START_INSTRUCTIONS: Final = {
    True: "sudo systemctl start heroctl-server",
    False: "heroctl server --config FILE",
}
STOP_INSTRUCTIONS: Final = {
    True: "sudo systemctl stop heroctl-server",
    False: "stop the heroctl server process",
}
# These apply to nodes that are embedded in another program.
START_SERVICE: Final = "start the service that embeds the node"
STOP_SERVICE: Final = "stop the service that embeds the node"
ID_CHARACTERS_MIN: Final = 8


def get_start_stop_instructions(
    archive: ArchiveFacts, present: TargetFacts, options: RestoreOptions
) -> tuple[str, str]:
    """Return the instructions for starting and for stopping a node of this cluster.

    A node is assumed to be embedded in another program if it has no address or has extension rows.
    """
    has_extension = any(map(is_application_table, (*archive.counts, *present.counts)))
    if options.in_service or present.is_alone or has_extension:
        return START_SERVICE, STOP_SERVICE
    return START_INSTRUCTIONS[options.has_unit], STOP_INSTRUCTIONS[options.has_unit]


def is_foreign(archive: ArchiveFacts, present: TargetFacts) -> bool:
    """Return whether the data directory and the archive belong to different clusters."""
    return present.cluster_id not in (None, archive.header.cluster_id)


def is_valid_confirmation(given: str, name: str, cluster_id: str, *, foreign: bool) -> bool:
    """Return whether the operator's confirmation identifies the cluster to restore.

    A prefix of the archive's `cluster_id` is always accepted. The name is accepted only if the
    archive is not foreign, because a script passes the same name every time and two clusters can
    share a name.
    """
    if given == name and not foreign:
        return True
    return len(given) >= ID_CHARACTERS_MIN and cluster_id.startswith(given)


def find_refusals(
    archive: ArchiveFacts,
    present: TargetFacts,
    peers: Sequence[ProbedPeer],
    options: RestoreOptions,
) -> tuple[RestoreRefusal, ...]:
    """Run all preflight checks and return the reasons to refuse the restore."""
    results = [
        _check_sha256(archive, options),
        _check_cluster_confirmation(archive, present, options),
    ]
    results += [
        _check_excluded_sections(archive, options),
        _check_extension_versions(archive, options),
    ]
    results += [_check_rehearsal_change(present, options)]
    start, stop = get_start_stop_instructions(archive, present, options)
    if not is_finishing(archive, present, options):
        results += [_check_running_peers(peers, options, stop)]
        results += [_check_repeated_forced_restore(archive, present, options, start)]
        results += [_check_undo_after_join(present, options)]
    return tuple(refusal for refusal in results if refusal is not None)


def is_finishing(archive: ArchiveFacts, present: TargetFacts, options: RestoreOptions) -> bool:
    """Return whether this restore was already done and no node has been started since.

    A plain restore that has its receipt is repeated instead: the operator asked for it, and it
    loses nothing.
    """
    if not present.untouched or not (present.unfinished or options.force_bootstrap):
        return False
    receipt = present.unfinished or present.receipt
    return (
        receipt.get("archive_sha256") == archive.sha256
        and receipt.get("revoke_tokens") == options.revoke_tokens
        and receipt.get("paused", False) == options.paused
        and receipt.get("without", []) == sorted(archive.left_out)
    )


def _check_rehearsal_change(present: TargetFacts, options: RestoreOptions) -> RestoreRefusal | None:
    """Refuse to turn a real cluster into a rehearsal, or to mistake a rehearsal for a real one."""
    if options.rehearsal and not (present.is_empty or present.is_rehearsal):
        return RestoreRefusal(
            "a rehearsal needs an empty data directory, and this one belongs to a real cluster",
            "give the rehearsal its own server.yaml and data directory",
        )
    is_plain = not (options.online or options.force_bootstrap or options.undo)
    if present.is_rehearsal and is_plain and not options.rehearsal:
        return RestoreRefusal(
            "this data directory belongs to a rehearsal",
            "add --rehearsal; for a real recovery, restore into an empty data directory",
        )
    return None


def _check_sha256(archive: ArchiveFacts, options: RestoreOptions) -> RestoreRefusal | None:
    expected = options.expect_sha256
    if expected is None or expected.lower() == archive.sha256:
        return None
    return RestoreRefusal(
        f"{archive.path} has the sha256 {archive.sha256}, but {expected} was expected",
        "this is not the expected file: check it with heroctl snapshot inspect",
    )


def _check_excluded_sections(
    archive: ArchiveFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    missing = sorted({*options.without} - {*archive.left_out})
    if not missing:
        return None
    return RestoreRefusal(
        f"there is no {' and no '.join(missing)} in the archive",
        "remove it from --without; heroctl snapshot inspect FILE lists the archive's sections",
    )


def _check_extension_versions(
    archive: ArchiveFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    """Refuse rows written by a newer version of an extension than the node runs.

    A running node would stop on rows that its extension misreads. A stopped node reports this at
    its next start, because only the embedding service knows its extension versions.
    """
    for section, version in archive.versions.items():
        name, known = section.removeprefix(PREFIX), options.extensions.get(section, version)
        if known < version:
            return RestoreRefusal(
                f"rows of extension {name} were written by version {version}, but this node has "
                f"version {known}",
                f"start the node with version {version} or later, or restore "
                f"--without {shell_quote(section)}",
            )
    return None


def _check_cluster_confirmation(
    archive: ArchiveFacts, present: TargetFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    name, head = present.cluster_name or archive.header.cluster_name, archive.header
    given, foreign = options.confirm_cluster, is_foreign(archive, present)
    if given is None and not foreign:
        return None
    if given is not None and is_valid_confirmation(given, name, head.cluster_id, foreign=foreign):
        return None
    if not foreign:
        return RestoreRefusal(
            f"--confirm-cluster is {given}, but this is cluster {name}",
            "check that you are on the right machine and in the right data directory",
        )
    return RestoreRefusal(
        f"the archive is from another cluster: id {head.cluster_id} ({head.cluster_name}), "
        f"but the data directory has {present.cluster_id} ({name})",
        f"to replace all of {name} with it, confirm with the archive's cluster id instead of a "
        f"name: --confirm-cluster {shell_quote(head.cluster_id[:ID_CHARACTERS_MIN])}",
    )


def _check_running_peers(
    peers: Sequence[ProbedPeer], options: RestoreOptions, stop: str
) -> RestoreRefusal | None:
    serving = [f"{peer.name} ({peer.address})" for peer in peers if peer.has_quorum]
    if serving:
        return RestoreRefusal(
            f"the cluster is running with a quorum: {', '.join(serving)}",
            _build_quorum_hint(options, stop),
        )
    if peers and not options.force_bootstrap:
        running = ", ".join(f"{peer.name} ({peer.address})" for peer in peers)
        return RestoreRefusal(
            f"nodes of this cluster are running: {running}",
            f"stop them first: {stop}; if they have permanently lost their quorum: "
            f"{'--force' if options.undo else '--force-bootstrap'}",
        )
    return None


def _build_quorum_hint(options: RestoreOptions, stop: str) -> str:
    """Return the hint for a restore refused because the cluster still has a quorum."""
    if options.undo:
        return f"no option overrides a running quorum; stop the nodes first: {stop}"
    instead = " instead of --force-bootstrap" if options.force_bootstrap else ""
    return f"use --online{instead} on one of these nodes, or stop them all first: {stop}"


def _check_undo_after_join(present: TargetFacts, options: RestoreOptions) -> RestoreRefusal | None:
    """Refuse an undo after other nodes have joined the restored generation.

    They have quarantined their old data and may have accepted writes.
    """
    if not options.undo or options.force_bootstrap or not present.others:
        return None
    return RestoreRefusal(
        f"{', '.join(present.others)} joined the restored generation: writes since the restore "
        "would be lost",
        "to undo it anyway, stop all nodes and pass --force; the safety copy keeps those writes",
    )


def _check_repeated_forced_restore(
    archive: ArchiveFacts, present: TargetFacts, options: RestoreOptions, start: str
) -> RestoreRefusal | None:
    """Refuse to repeat a forced restore, as when the flag was left in a systemd unit."""
    receipt = present.unfinished or present.receipt
    link = (receipt.get("generation"), receipt.get("restore_id"))
    # --latest finds a different archive each time, because new backups have been taken since.
    newest = options.newest and not present.runs and link in archive.lineage
    is_same = receipt.get("archive_sha256") == archive.sha256
    is_repeat = is_same or (newest and receipt.get("forced"))
    if not options.force_bootstrap or not is_repeat or link not in present.lineage:
        return None
    next_step = "check it with heroctl status" if present.runs else f"start it: {start}"
    which = "this archive" if is_same else "the newest archive at the time"
    when = receipt.get("restored_at")
    return RestoreRefusal(
        f"{which} was restored here at {when} as generation {link[0]}, which this data directory "
        "still holds; restoring again would discard the writes since then",
        f"{next_step}. To restore anyway, stop all nodes and restore without --force-bootstrap",
    )


def find_warnings(archive: ArchiveFacts, present: TargetFacts) -> list[str]:
    """Return warnings about the archive and the target that do not prevent a restore."""
    warnings = []
    if archive.header.stale:
        warnings.append(
            "the archive was saved without a quorum: acknowledged writes may be missing from it"
        )
    if not archive.encrypted:
        warnings.append("the archive is not encrypted: its origin cannot be verified")
    if present.cluster_name not in ("", archive.header.cluster_name):
        warnings.append(
            f"the archive was saved in cluster {archive.header.cluster_name}; this cluster keeps "
            f"the name {present.cluster_name}"
        )
    if present.unreadable is not None:
        warnings.append(
            f"the current state cannot be read ({present.unreadable}): "
            "the losses are unknown, and there is no safety copy"
        )
    if present.unapplied is not None:
        warnings.append(
            f"the current state is known only up to revision {present.revision}: the list of "
            f"losses and the safety copy do not cover {present.unapplied}"
        )
    if present.doubtful:
        warnings.append(
            f"{format_count(present.doubtful, 'write')} may not have been acknowledged; "
            f"{'it is' if present.doubtful == 1 else 'they are'} kept in the safety copy"
        )
    related = extends_lineage(archive.lineage, present.lineage) or extends_lineage(
        present.lineage, archive.lineage
    )
    if not present.is_empty and present.cluster_id == archive.header.cluster_id and not related:
        warnings.append(
            "the archive comes from a restore that is not in this data directory's history"
        )
    return warnings
