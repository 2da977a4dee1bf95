"""Preflight checks for a restore: reasons to refuse it, with hints, and warnings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ...base.formatting import format_count, shell_quote
from ...raft.network.handshake import extends_lineage
from ...state.extensions import PREFIX, is_application_table
from ..facts import ArchiveFacts, ProbedPeer, RestoreOptions, RestoreRefusal, TargetFacts
from .ancestors import may_be_forgotten
from .copies import derive_copy_id, is_copy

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


def _is_embedded(archive: ArchiveFacts, target_facts: TargetFacts, options: RestoreOptions) -> bool:
    """Assume that a node is in another program if it has no address or has extension rows."""
    has_extension = any(map(is_application_table, (*archive.counts, *target_facts.counts)))
    return options.in_service or target_facts.is_alone or has_extension


def get_start_stop_instructions(
    archive: ArchiveFacts, target_facts: TargetFacts, options: RestoreOptions
) -> tuple[str, str]:
    if _is_embedded(archive, target_facts, options):
        return START_SERVICE, STOP_SERVICE
    return START_INSTRUCTIONS[options.has_unit], STOP_INSTRUCTIONS[options.has_unit]


def format_own_start_instruction(
    archive: ArchiveFacts, target_facts: TargetFacts, options: RestoreOptions
) -> str:
    """Return how to start the restored node, with its configuration file if known.

    The other nodes do not get this path, because they may share the machine.
    """
    if options.has_unit or _is_embedded(archive, target_facts, options):
        return get_start_stop_instructions(archive, target_facts, options)[0]
    return f"heroctl server --config {shell_quote(options._config_file or 'FILE')}"


def is_foreign(archive: ArchiveFacts, target_facts: TargetFacts) -> bool:
    """Return whether the data directory and the archive belong to unrelated clusters.

    A copy whose id was derived from the archive's cluster is related, so its name confirms.
    """
    copy_id = derive_copy_id(archive.header, target_facts)
    return target_facts.cluster_id not in (None, archive.header.cluster_id, copy_id)


def is_valid_confirmation(given: str, name: str, cluster_id: str, *, foreign: bool) -> bool:
    """Return whether the value of --confirm-cluster identifies the cluster to restore.

    A prefix of the archive's `cluster_id` is always accepted. The cluster name is not accepted if
    the archive comes from another cluster (`foreign`), because two clusters can share a name.
    """
    if given == name and not foreign:
        return True
    return len(given) >= ID_CHARACTERS_MIN and cluster_id.startswith(given)


def find_reasons_to_refuse_restore(
    archive: ArchiveFacts,
    target_facts: TargetFacts,
    peers: Sequence[ProbedPeer],
    options: RestoreOptions,
) -> tuple[RestoreRefusal, ...]:
    """Run all preflight checks and return the reasons to refuse the restore."""
    results = [
        _refuse_checksum_mismatch(archive, options),
        _refuse_unconfirmed_cluster(archive, target_facts, options),
        _refuse_excluding_absent_sections(archive, options),
        _refuse_newer_extension_rows(archive, options),
        _refuse_mixing_rehearsal_and_real_cluster(target_facts, options),
    ]
    _, stop = get_start_stop_instructions(archive, target_facts, options)
    if not is_finishing(archive, target_facts, options):
        running = [peer for peer in peers if not peer.problem]
        results += [
            _refuse_while_peers_are_running(running, target_facts, options, stop),
            _refuse_beside_unidentified_peers(peers, stop),
            _refuse_repeated_forced_restore(archive, target_facts, options),
            _refuse_undo_after_peers_joined(target_facts, options),
        ]
    return tuple(refusal for refusal in results if refusal is not None)


def is_finishing(archive: ArchiveFacts, target_facts: TargetFacts, options: RestoreOptions) -> bool:
    """Return whether this restore was already done and the node has not been started since.

    This applies only to an interrupted restore or a forced bootstrap. An ordinary restore that
    completed is simply run again, which loses nothing.
    """
    if not target_facts.untouched or not (target_facts.unfinished or options.force_bootstrap):
        return False
    receipt = target_facts.unfinished or target_facts.receipt
    return (
        receipt.get("archive_sha256") == archive.sha256
        and receipt.get("revoke_tokens") == options.revoke_tokens
        and receipt.get("revive_tokens", False) == options.revive_tokens
        and receipt.get("paused", False) == options.paused
        and receipt.get("without", []) == sorted(archive.left_out)
    )


def _refuse_mixing_rehearsal_and_real_cluster(
    target_facts: TargetFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    if options.rehearsal and not (target_facts.is_empty or target_facts.is_rehearsal):
        return RestoreRefusal(
            "a rehearsal needs an empty data directory, and this one belongs to a real cluster",
            "give the rehearsal its own server.yaml and data directory",
        )
    is_plain = not (options.online or options.force_bootstrap or options.undo)
    if target_facts.is_rehearsal and is_plain and not options.rehearsal:
        return RestoreRefusal(
            "this data directory belongs to a rehearsal",
            "add --rehearsal; for a real recovery, restore into an empty data directory",
        )
    return None


def _refuse_checksum_mismatch(
    archive: ArchiveFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    expected = options.expect_sha256
    if expected is None or expected.lower() == archive.sha256:
        return None
    return RestoreRefusal(
        f"{archive.path} has the sha256 {archive.sha256}, but {expected} was expected",
        "this is not the expected file: check it with heroctl snapshot inspect FILE",
    )


def _refuse_excluding_absent_sections(
    archive: ArchiveFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    missing = sorted({*options.without} - {*archive.left_out})
    if not missing:
        return None
    return RestoreRefusal(
        f"cannot apply --without: there is no {' and no '.join(missing)} in the archive",
        "remove it from --without; heroctl snapshot inspect FILE lists the archive's sections",
    )


def _refuse_newer_extension_rows(
    archive: ArchiveFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    """Refuse an archive whose rows were written by a newer extension than the node runs.

    A running node would stop on rows that its extension misreads. A stopped node's extension
    versions are unknown here, so that node reports the mismatch at its next start.
    """
    for section, version in archive.versions.items():
        name = section.removeprefix(PREFIX)
        known = options.extensions.get(section, version)
        if known < version:
            return RestoreRefusal(
                f"rows of extension {name} were written by version {version}, but this node has "
                f"version {known}",
                f"start the node with version {version} or later, or restore "
                f"--without {shell_quote(section)}",
            )
    return None


def _refuse_unconfirmed_cluster(
    archive: ArchiveFacts, target_facts: TargetFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    name = target_facts.cluster_name or archive.header.cluster_name
    head = archive.header
    given = options.confirm_cluster
    foreign = is_foreign(archive, target_facts)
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
        f"but the data directory has {target_facts.cluster_id} ({name})",
        f"to replace all of {name} with it, confirm with the archive's cluster id instead of a "
        f"name: --confirm-cluster {shell_quote(head.cluster_id[:ID_CHARACTERS_MIN])}",
    )


def _refuse_while_peers_are_running(
    peers: Sequence[ProbedPeer], target_facts: TargetFacts, options: RestoreOptions, stop: str
) -> RestoreRefusal | None:
    """Refuse to start a second history beside running nodes, which could leave two clusters.

    A forced bootstrap declares that they have lost their quorum, so it never overrides a live one.
    """
    serving = [peer for peer in peers if peer.has_quorum]
    if serving:
        hint = _build_hint_for_running_quorum(options, stop)
        if target_facts.is_empty and not options.rehearsal:
            join = (
                "start its node if it is configured, or run heroctl join "
                f"{shell_quote(serving[0].address)} --key-file KIT"
            )
            if options.in_service:
                join = "start its program"
            hint = (
                f"if only this machine was lost, let it join: {join}; to roll the cluster back, "
                f"{hint}"
            )
        names = ", ".join(f"{peer.name} ({peer.address})" for peer in serving)
        return RestoreRefusal(f"the cluster is running with a quorum: {names}", hint)
    if peers and not options.force_bootstrap:
        running = ", ".join(f"{peer.name} ({peer.address})" for peer in peers)
        return RestoreRefusal(
            f"nodes of this cluster are running: {running}",
            f"stop them first: {stop}; if they have permanently lost their quorum: "
            f"{'--force' if options.undo else '--force-bootstrap'}",
        )
    return None


def _refuse_beside_unidentified_peers(
    peers: Sequence[ProbedPeer], stop: str
) -> RestoreRefusal | None:
    """Refuse while an address responds but cannot be queried, as it may serve this cluster."""
    unidentified = [peer for peer in peers if peer.problem]
    if not unidentified:
        return None
    flags = " ".join(f"--not-ours {shell_quote(peer.address)}" for peer in unidentified)
    return RestoreRefusal(
        "; ".join(
            f"{peer.address} responds, but cannot be asked whether it serves this cluster "
            f"({peer.problem})"
            for peer in unidentified
        ),
        f"if it is a node of this cluster, stop it first: {stop}; if not, add {flags}",
    )


def _build_hint_for_running_quorum(options: RestoreOptions, stop: str) -> str:
    if options.undo:
        return f"no option overrides a running quorum; stop the nodes first: {stop}"
    instead = " instead of --force-bootstrap" if options.force_bootstrap else ""
    return (
        f"use heroctl snapshot restore FILE --online{instead} on one of these nodes, "
        f"or stop them all first: {stop}"
    )


def _refuse_undo_after_peers_joined(
    target_facts: TargetFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    """Refuse to undo a restore after other nodes have joined the restored cluster.

    Those nodes have quarantined their old data, and the cluster may have accepted new writes.
    """
    if not options.undo or options.force_bootstrap or not target_facts.others:
        return None
    return RestoreRefusal(
        f"{', '.join(target_facts.others)} joined the restored generation: writes since the "
        "restore would be lost",
        "to undo it anyway, stop all nodes and pass --force; the safety copy keeps those writes",
    )


def _refuse_repeated_forced_restore(
    archive: ArchiveFacts, target_facts: TargetFacts, options: RestoreOptions
) -> RestoreRefusal | None:
    """Refuse to repeat a forced restore, as when the flag was left in a systemd unit."""
    receipt = target_facts.unfinished or target_facts.receipt
    link = (receipt.get("generation"), receipt.get("restore_id"))
    # --latest finds a different archive each time, because new backups have been taken since.
    newest = options.newest and not target_facts.runs and link in archive.lineage
    is_same = receipt.get("archive_sha256") == archive.sha256
    is_repeat = is_same or (newest and receipt.get("forced"))
    if not options.force_bootstrap or not is_repeat or link not in target_facts.lineage:
        return None
    start = format_own_start_instruction(archive, target_facts, options)
    next_step = "check it with heroctl status" if target_facts.runs else f"start it: {start}"
    which = "this archive" if is_same else "the newest archive at the time"
    when = receipt.get("restored_at")
    return RestoreRefusal(
        f"{which} was restored here at {when} as generation {link[0]}, which this data directory "
        "still holds; restoring again would discard the writes since then",
        f"{next_step}. To restore anyway, stop all nodes and restore without --force-bootstrap",
    )


def find_warnings(archive: ArchiveFacts, target_facts: TargetFacts) -> list[str]:
    """Return warnings about the archive and the target that do not prevent a restore."""
    warnings = []
    if archive.header.stale:
        warnings.append(
            "the snapshot was saved without a quorum: acknowledged writes may be missing from it"
        )
    if not archive.encrypted:
        warnings.append("the snapshot is not encrypted: its origin cannot be verified")
    if is_copy(archive.header, target_facts):
        warnings.append(
            f"the snapshot was saved in cluster {archive.header.cluster_name}; this cluster keeps "
            f"the name {target_facts.cluster_name}, but gets that cluster's secrets and jobs"
        )
    if target_facts.unreadable is not None:
        warnings.append(
            f"the current state cannot be read ({target_facts.unreadable}): "
            "the losses are unknown, and there is no safety copy"
        )
    if target_facts.unapplied is not None:
        warnings.append(
            f"the current state is known only up to revision {target_facts.revision}: the list of "
            f"losses and the safety copy do not cover {target_facts.unapplied}"
        )
    head = archive.header
    present_state = (target_facts.cluster_id, target_facts.epoch, target_facts.revision)
    if target_facts.doubtful and (head.cluster_id, head.epoch, head.revision) != present_state:
        warnings.append(
            f"{format_count(target_facts.doubtful, 'write')} may not have been acknowledged; "
            f"{'it is' if target_facts.doubtful == 1 else 'they are'} kept in the safety copy"
        )
    is_descendant = extends_lineage(archive.lineage, target_facts.lineage)
    is_ancestor = extends_lineage(target_facts.lineage, archive.lineage)
    is_ancestor = is_ancestor or may_be_forgotten(archive.lineage, target_facts.lineage)
    is_same_cluster = target_facts.cluster_id == archive.header.cluster_id
    if is_same_cluster and not (target_facts.is_empty or is_descendant or is_ancestor):
        warnings.append(
            "the snapshot comes from a restore that is not in this data directory's history"
        )
    return warnings
