"""Doing what a restore plan says; every step may be killed and run again.

The order makes it so: the new generation is written where nothing looks, moved in one rename, and
counts from the rename of CURRENT on. Until then the old state is untouched, and it stays on disk
afterwards. Knows folders only through recovery/target.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ..backup.save import keyring_of, write_view
from ..base.clock import Clock, rfc3339
from ..base.files import faults, old_copies
from ..crypto.keys import BackupKey
from ..errors import ArchiveError, CommandRejected, FileFault, HeroctlError, RecoveryError
from ..raft.apply_failure import describe_error
from ..snapshot.manifest import ManifestHeader
from ..state.audit import RESTORE, Audit, is_restore
from ..state.machine import DumpState, View
from ..state.outcome import Applied
from .audit_report import store_report
from .content import Content, losses, revived_tokens, state_for
from .facts import Loss
from .initial_records import initial_records
from .plan import COPY_PREFIX, RestorePlan, refuse_more_losses
from .plan_json import RestoreReport
from .target import RestoreTarget, Stored

Step = Callable[[str], None]
STEPS: Final = ("prepare", "stage", "safety copy", "publish", "switch", "receipt")
WAS_EMPTY: Final = "the folder was empty"  # the one harmless reason for having no safety copy
SafetyCopy = tuple[Path | None, str | None]  # the archive, and why there is none or what it lacks
# A cluster may be written while it is compared with the plan: then both are done again.
_SWITCH_ATTEMPTS: Final = 10
_LAST_WRITES: Final = "the writes of its last moment"
_AS_A_WHOLE: Final = "this node got the restored state as a whole"


@dataclass(frozen=True, slots=True, repr=False)
class PreparedRestore:
    """A plan with all that it was made of; nothing is changed before `execute`. `keys` open what
    `target` holds, `stored` is that and `content` what comes in its place."""

    plan: RestorePlan
    content: Content
    stored: Stored
    target: RestoreTarget
    keys: Sequence[BackupKey]
    clock: Clock

    def execute(self, step: Step = lambda _: None) -> RestoreReport:
        """Does what the plan says; RecoveryError for one with refusals. `step` hears of each of
        STEPS before it is done. CommandRejected conflict when a running cluster would lose more
        than a plan that was shown says. The plan in the report says what was lost in the end."""
        plan, target = self.plan, self.target
        if plan.refusals:
            first = plan.refusals[0]
            raise RecoveryError(first.message, hint=first.hint)
        if plan.is_finishing:
            return self._end(plan, (None, None), finished=True)
        step("prepare")
        target.prepare()
        step("stage")
        target.stage(plan, self._state())
        step("safety copy")
        before = target.latest(self.stored)
        if plan.options.online:  # from `stage` on no other one can end
            refuse_other_restore(plan, before)
        copy = self._safety_copy(before, needed=plan.options.online)
        step("publish")
        target.publish(plan)
        step("switch")
        self._switch(before)
        step("receipt")
        return self._end(*self._replaced(before, copy))

    def _state(self) -> DumpState:
        plan, sealed = self.plan, self.content.keyring is not None
        return state_for(
            self.content,
            self.target.wrapping_key() if sealed else None,
            revision=plan.revision,
            epoch=plan.epoch,
            time_ms=plan.time_ms,
            revoke_tokens=plan.options.revoke_tokens,
            paused=plan.options.paused,
            audit=self._audit(),
            records=initial_records(plan, self.stored.view),
        )

    def _audit(self) -> Audit:
        """The log that the folder has, or one that goes on behind the archive's; this restore is
        its newest record."""
        plan, audit = self.plan, self.stored.audit
        goes_on = audit.number and not plan.is_foreign
        audit = audit.copy() if goes_on else Audit(self.content.audit_head)
        who, what = plan.options.by, [f"archive {plan.archive.sha256}"]
        audit.add(plan.now_ms, who, who, RESTORE, what, Applied(plan.revision))
        return audit

    def _switch(self, before: Stored) -> None:
        """Puts the restored state in place. In a running cluster a plan that was shown replaces
        nothing that it does not say; who writes meanwhile what nobody misses makes it look again.
        """
        plan, target = self.plan, self.target
        if not (plan.was_shown and plan.options.online):
            target.switch(plan)
            return
        for _ in range(_SWITCH_ATTEMPTS):
            refuse_more_losses(plan, losses_of(before, self.content, self.keys))
            if target.switch(plan, before):
                return
            before = target.latest(before)
        raise CommandRejected(
            "conflict",
            "the cluster is written faster than it can be compared with the plan",
            hint="nothing was changed: stop who writes most, or say --yes",
        )

    def _replaced(self, before: Stored, copy: SafetyCopy) -> tuple[RestorePlan, SafetyCopy]:
        """The plan and the safety copy with all that was written until the switch."""
        found, (path, why_not) = self.target.replaced(before), copy
        plan = self.plan if found is self.stored else self._counted(found or before)
        if found is None:
            return plan, (
                path,
                why_not or f"{_LAST_WRITES}, which are not counted either: {_AS_A_WHOLE}",
            )
        if found is before:
            return plan, copy
        again, why_not = self._safety_copy(found)
        return plan, (again or path, f"{_LAST_WRITES}: {why_not}" if path and why_not else why_not)

    def _counted(self, found: Stored) -> RestorePlan:
        """The plan as it would have been made of that state."""
        plan = self.plan
        revived = revived_tokens(found.view, self.content.view, plan.now_ms)
        return replace(
            plan,
            present=found.facts,
            losses=losses_of(found, self.content, self.keys),
            revived_tokens=0 if plan.options.revoke_tokens else revived,
        )

    def _end(self, plan: RestorePlan, copy: SafetyCopy, *, finished: bool = False) -> RestoreReport:
        """The report, which is kept before the receipt is written: that is the last step."""
        report = RestoreReport(plan.done, plan, self.clock.time_ms(), *copy, finished=finished)
        if self.target.reports is not None:
            try:
                # A restore that is only finished keeps the first report: it knows what was lost.
                name = "{restored_at}-{restore_id}".format(**plan.done)
                kept = store_report(self.target.reports, name, report.evidence())
                report = replace(report, kept=kept)
            except HeroctlError as error:  # what was restored is restored
                report = replace(report, not_kept=str(error))
        self.target.write_receipt(plan.done)
        return report

    def _safety_copy(self, stored: Stored, *, needed: bool = False) -> SafetyCopy:
        """The present state as a verified archive, or why there is none. It is `needed` where the
        old generation does not stay in the folder: then a FileFault is raised. But a state that
        cannot be saved is no reason to keep it."""
        view, plan = stored.view, self.plan
        if view is None and (why := stored.facts.unreadable) is not None:
            return None, self._mention_kept_files(why, stored)
        if view is None:
            return None, WAS_EMPTY
        if not self.keys:
            return None, "no backup key was given"
        path = self.target.backups / plan.copy_name
        try:
            with faults(path.parent):
                for old in old_copies(path.parent.glob(f"{COPY_PREFIX}*")):
                    old.unlink()
            write_view(
                path,
                view,
                header_of(stored, view, plan.now_ms),
                self.keys[:1],
                keyring_of(view, self.keys),
                self.target.spool,
                stored.audit.head(),
                overwrite=True,
            )
        except HeroctlError as error:
            if needed and isinstance(error, FileFault):
                error.hint = "nothing was changed: without a safety copy there is no way back"
                raise
            return None, self._mention_kept_files(str(error), stored)
        except Exception as error:  # noqa: BLE001 - a broken state must not block its replacement
            return None, self._mention_kept_files(describe_error(error), stored)
        unapplied = stored.facts.unapplied
        return path, unapplied and self._mention_kept_files(unapplied, stored)

    def _mention_kept_files(self, problem: str, stored: Stored) -> str:
        """Add to a problem with the safety copy where the replaced generation is kept."""
        if self.plan.options.online:  # an online restore replaces no generation
            return problem
        directory = "{}-{}".format(*stored.facts.lineage[-1])
        return f"{problem}; as evidence its files stay in generations/{directory}"


def refuse_other_restore(plan: RestorePlan, stored: Stored) -> None:
    """CommandRejected conflict when somebody has restored into the running cluster since it was
    looked at for this plan, or by who said yes to it."""
    looked_at = plan.options.present_epoch or plan.present.epoch
    if stored.facts.epoch == looked_at:
        return
    found = (record for record in stored.audit.newest() if is_restore(record))
    who = next((f"by {record[3]} at {rfc3339(record[1])}" for record in found), "by somebody")
    raise CommandRejected(
        "conflict",
        f"cluster {plan.cluster_name} was restored into {who}, after this restore began",
        hint="nothing of this one was done. If it has to replace that one, run it again",
    )


def losses_of(stored: Stored, content: Content, keys: Sequence[BackupKey]) -> tuple[Loss, ...]:
    """What is lost of a stored state when `content` takes its place; it is compared without its
    keyring when none of `keys` opens that."""
    if stored.view is None:
        return ()
    try:
        keyring = keyring_of(stored.view, keys)
    except ArchiveError:
        keyring = None
    return losses(Content(stored.view, keyring, b""), content)


def header_of(stored: Stored, view: View, now_ms: int) -> ManifestHeader:
    """What an archive of a stored state says of it."""
    facts = stored.facts
    return ManifestHeader(
        cluster_name=facts.cluster_name,
        cluster_id=facts.cluster_id or "",
        lineage=facts.lineage,
        epoch=view.epoch,
        revision=view.revision,
        raft_index=stored.index,
        raft_term=stored.term,
        created_ms=now_ms,
        time_ms=view.time_ms,
        node=facts.node_name,
        stale=True,  # nobody confirmed that this copy was complete
    )
