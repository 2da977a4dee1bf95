"""Preparing a restore or a forced bootstrap: everything is read and verified, nothing is changed.

What it gives back is done by recovery/execution.py. The way back from a restore is a restore like
any other, of the rows that the folder had before: the next generation, the same fences, the same
steps, and a safety copy of what was restored.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Final

from ..backup.save import counts_of, keyring_of
from ..base.clock import Clock
from ..base.formatting import in_command
from ..crypto.keys import BackupKey
from ..errors import RecoveryError
from ..raft.apply_failure import describe_error
from ..snapshot.archive import Archive
from ..state.extensions import is_extension
from ..state.invariants import violations
from ..state.machine import View
from .content import Content, read_content, revived_tokens, without
from .execution import PreparedRestore, header_of, losses_of
from .facts import METRICS, ArchiveFacts, Peer, Present, RestoreOptions, StoredEnds
from .plan import RestorePlan, make_plan, refuse_other_plan
from .target import RestoreTarget, Stored

Probe = Callable[[Sequence[str]], Sequence[Peer]]  # addresses → the nodes that answer there
Source = Callable[[Stored], tuple[ArchiveFacts, Content]]  # what the folder holds → what comes
FindEnds = Callable[[], StoredEnds]
_WARNINGS_MAX: Final = 5


def from_archive(archive: Archive, name: str, keys: Sequence[BackupKey]) -> Source:
    """The rows of an archive, which the operator knows by `name`."""

    def read(_: Stored) -> tuple[ArchiveFacts, Content]:
        content, outline = read_content(archive, keys), archive.outline
        facts = ArchiveFacts(
            name,
            outline.sha256,
            outline.size_bytes,
            outline.manifest.header,
            outline.manifest.encryption is not None,
            counts_of(content.view),
            # Without any of these somebody gave the archive's own key, and has one of them.
            tuple(i for i in outline.key_ids if i in {key.key_id for key in keys})
            or outline.key_ids,
        )
        return facts, content

    return read


def prepare(
    source: Source,
    target: RestoreTarget,
    keys: Sequence[BackupKey],
    options: RestoreOptions,
    clock: Clock,
    probe: Probe,
    peers: Sequence[str] = (),
    *,
    thorough: bool = False,
    shown: RestorePlan | None = None,
    find_ends: FindEnds = StoredEnds,
) -> PreparedRestore:
    """Reads and verifies everything and asks the peers; changes nothing. ArchiveError, NoKey,
    WrongKey when the archive cannot be used. `keys` open the folder; `peers` are addresses to ask
    beside those that the folder knows.

    `thorough` also looks for rows that a sound state would not have, which takes as long as all the
    rest: for a dry run. `shown` is the plan that the operator said yes to, CommandRejected conflict
    when it does not hold any more. `find_ends` lists the destinations."""
    stored = target.stored()
    facts, content = _without(*source(stored), options.without)
    now_ms, restored = clock.time_ms() if shown is None else shown.now_ms, content.view
    try:
        losses = losses_of(stored, content, keys)
        revived = revived_tokens(stored.view, restored, now_ms)
    except Exception as error:
        if options.online:  # without a safety copy an online restore leaves no way back
            raise
        # Rows that cannot be compared must not block the restore that replaces them.
        present = replace(stored.facts, unreadable=describe_error(error), unapplied=None)
        stored = replace(stored, facts=present, view=None)
        losses, revived = (), revived_tokens(None, restored, now_ms)
    ends = find_ends() if shown is None else shown.stored
    plan = make_plan(
        facts,
        stored.facts,
        probe(sorted(_addresses(stored) | set(peers))),
        options,
        restore_id=secrets.token_hex(8) if shown is None else shown.restore_id,
        now_ms=now_ms,
        losses=losses,
        revived_tokens=revived,
        warnings=tuple(violations(restored)[:_WARNINGS_MAX]) if thorough else (),
        stored=ends,
    )
    if shown is not None and not plan.refusals:  # those say why themselves
        refuse_other_plan(shown, plan)
        plan = replace(plan, was_shown=True)
    return PreparedRestore(plan, content, stored, target, keys, clock)


def _without(
    facts: ArchiveFacts, content: Content, sections: Sequence[str]
) -> tuple[ArchiveFacts, Content]:
    """What comes back, without the sections that shall not."""
    tables = content.view.tables
    left_out = {name: tables[name].count for name in sections if name in tables}
    content = without(content, left_out)
    more = {
        kind: table.count
        for kind, table in content.view.tables.items()
        if table.count and (kind in ("ingress", METRICS) or is_extension(kind))
    }
    counts, versions = {**facts.counts, **more}, content.view.versions
    return replace(facts, left_out=left_out, counts=counts, versions=versions), content


def _addresses(stored: Stored) -> set[str]:
    """Everybody who may serve the cluster that is about to be replaced."""
    facts = stored.facts
    return {
        spec.address
        for configuration in (facts.members, facts.fence)
        for member_id, spec in configuration.members.items()
        if member_id != facts.member_id and spec.address
    }


def from_former(target: RestoreTarget, keys: Sequence[BackupKey]) -> Source:
    """The rows of the generation before the newest restore; `keys` open its keyring. RecoveryError
    when there is nothing to undo."""

    def read(stored: Stored) -> tuple[ArchiveFacts, Content]:
        name = former_of(stored.facts)
        former = target.former(name)
        receipt = stored.facts.receipt or stored.facts.unfinished
        copy = f"before-restore-{receipt['generation']}-{receipt['restore_id']}.tar.gz"
        hint = (
            f"restore its safety copy: heroctl snapshot restore {in_command(target.backups / copy)}"
        )
        if former is None or former.view is None:
            raise RecoveryError(
                f"generation {name}, which the restore replaced, is not kept here any more",
                hint=hint,
            )
        if former.facts.unapplied is not None:
            raise RecoveryError(
                f"generation {name} cannot be brought back completely: it would lack "
                f"{former.facts.unapplied}",
                hint=hint,
            )
        view = former.view
        facts = ArchiveFacts(
            path=f"generation {name}",
            sha256=_digest(view),
            size_bytes=0,
            header=replace(header_of(former, view, view.time_ms), stale=False),
            encrypted=True,
            counts=counts_of(view),
        )
        return facts, Content(view, keyring_of(view, keys), former.audit.head())

    return read


def former_of(present: Present) -> str:
    """The folder name of the generation that the newest restore replaced."""
    receipt = present.unfinished or present.receipt
    link = (receipt.get("generation"), receipt.get("restore_id"))
    if not present.lineage or link != present.lineage[-1]:
        raise RecoveryError(
            "the present generation was not restored in this folder: there is nothing to undo",
            hint="run it on the node where the restore was done",
        )
    if receipt.get("undo") and not present.unfinished:
        raise RecoveryError(
            f"the restore was undone already at {receipt['restored_at']}",
            hint="to have the restored state again, restore its archive or the safety copy",
        )
    if present.epoch > receipt.get("epoch", present.epoch):
        raise RecoveryError(
            f"the cluster was restored into while it ran, after the restore of "
            f"{receipt['restored_at']}: no generation was replaced then",
            hint="restore the safety copy of that: the newest "
            f"before-restore-{receipt['generation']}-*.tar.gz in backups/ of the node that did it",
        )
    former = receipt.get("former")
    if former is None:
        raise RecoveryError(
            f"the folder was empty before the restore of {receipt['restored_at']}: there is "
            "nothing to go back to",
            hint="restore another archive: heroctl snapshot restore FILE",
        )
    return str(former)


def _digest(view: View) -> str:
    """What stands for these rows, as the sha256 of a file does for an archive."""
    prints = (f"{kind} {view.fingerprint(kind):064x}\n" for kind in view.kinds)
    return sha256("".join(prints).encode()).hexdigest()
