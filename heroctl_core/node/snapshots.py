"""What a program does with snapshots: save the state of its node, and bring a saved one back.

The guards are those of the command line; what a person types there as a cluster's name is an
argument here.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from ..backup.save import Snapshot
from ..backup.save import Snapshots as Saving
from ..catalogue.access_control.authorization import OPERATOR, Actor, check_right
from ..config.model import Config
from ..crypto.keys import load_key_file
from ..errors import UsageError
from .lifecycle import Lifecycle, PlannedOnly
from .opening import config_of, path_of

if TYPE_CHECKING:
    from ..recovery.plan_json import RestoreReport
    from .offline import Local


class Snapshots:
    """Saves the state of a running node, and brings a saved one back. Any thread; long work is done
    on the caller's."""

    def __init__(self, saving: Saving, lifecycle: Lifecycle) -> None:
        self._saving = saving
        self._lifecycle = lifecycle

    def save(
        self,
        target: Path | str | BinaryIO,
        *,
        encrypted: bool = True,
        overwrite: bool = False,
        actor: Actor = OPERATOR,
    ) -> Snapshot:
        """Writes an archive of this node's copy to `target`, a path or an open file, and says what
        is in it once it was verified. Writes go on meanwhile.

        Without a quorum the copy may lack writes: `stale` is true then. Raises CommandRejected
        denied, NoKey for a node without a backup key, FileFault for a target that cannot be written
        or, without `overwrite`, exists, and NotApplied when the before_save hook of an extension
        fails.
        """
        return self._saving.save(target, encrypted=encrypted, overwrite=overwrite, actor=actor)

    def restore(
        self,
        source: Path | str,
        *,
        confirm_cluster: str,
        expect_sha256: str | None = None,
        encrypted: bool = True,
        revoke_tokens: bool = False,
        paused: bool = False,
        without: Sequence[str] = (),
        force_bootstrap: bool = False,
        actor: Actor = OPERATOR,
    ) -> RestoreReport:
        """Puts the archive at `source` in place of the whole cluster's state, on all nodes at once,
        and says what was lost and where the safety copy of the state before is.

        `confirm_cluster` is the cluster's name; for an archive of another cluster it is that one's
        id, of which eight characters are enough. `expect_sha256` refuses any other file.
        `encrypted=False` takes an archive that anybody could have written. `revoke_tokens` ends
        every token that comes back. `paused`: no backups, retention, alerts or expiry until
        `heroctl cluster resume`. `without` leaves out "metrics" or "ext-NAME".
        `force_bootstrap` is for a cluster that has lost its quorum for good: this node goes on
        alone. Only the operator may do that.

        Waits until the restored state is served. Raises RecoveryError when a guard refuses, which
        says why and the way out; ArchiveError for a file that cannot be used; CommandRejected
        denied; NotApplied when nothing was changed, OutcomeUnknown when that is not known.
        """
        from ..recovery.facts import RestoreOptions

        check_right(actor, "restore", "snapshot", "*")
        options = RestoreOptions(
            confirm_cluster=_confirmed(confirm_cluster),
            expect_sha256=expect_sha256,
            encrypted=encrypted,
            revoke_tokens=revoke_tokens,
            paused=paused,
            by=actor.name,
            without=tuple(without),
        )
        archive = path_of("source", source)
        if force_bootstrap:
            actor.check_operator("a running node changes its generation")
            report = self._lifecycle.force_bootstrap(archive, options)
        else:
            report = self._lifecycle.restore_online(archive, options, actor)
        assert not isinstance(report, PlannedOnly), "only a dry run has no report"
        return report


def restore(
    source: Path | str,
    config: str | Path | Config | None = None,
    *,
    data_dir: Path | str | None = None,
    key_file: Path | str | None = None,
    confirm_cluster: str,
    expect_sha256: str | None = None,
    encrypted: bool = True,
    revoke_tokens: bool = False,
    paused: bool = False,
    without: Sequence[str] = (),
    force_bootstrap: bool = False,
    rehearsal: bool = False,
) -> RestoreReport:
    """Puts the archive at `source` into a data folder that is not open, or not there yet. The next
    `ControlPlane.open` with the same `config`, or `data_dir` and `key_file`, serves it.

    The other arguments are those of `cp.snapshot.restore`; `force_bootstrap` goes on although other
    nodes run, when none of them has a quorum. With `rehearsal`, the restored cluster never writes
    to a backup destination or sends alerts. Returns what was lost and where the safety copy is.
    Raises Busy while somebody has the folder, RecoveryError when a guard refuses, and ArchiveError
    for a file that cannot be used.
    """
    from ..base.clock import SystemClock
    from ..recovery.facts import RestoreOptions
    from .offline import open_restore
    from .probing import probe_peers

    found, _ = config_of(config, data_dir, key_file)
    local = _local(found, alone=config is None)
    options = RestoreOptions(
        force_bootstrap=force_bootstrap,
        confirm_cluster=_confirmed(confirm_cluster),
        expect_sha256=expect_sha256,
        encrypted=encrypted,
        revoke_tokens=revoke_tokens,
        paused=paused,
        in_service=True,
        rehearsal=rehearsal,
        without=tuple(without),
    )
    name, keys, clock = found.cluster.name, local.all_keys(), SystemClock()
    with open_restore(
        path_of("source", source),
        local,
        options,
        probe=lambda addresses: probe_peers(addresses, name, keys, found, clock),
    ) as opened:
        return opened.execute()


def _confirmed(name: object) -> str:
    """The name; UsageError for none, which a plan would take for an operator who was not asked."""
    if not isinstance(name, str) or not name:
        raise UsageError(
            f"confirm_cluster is {name!r}, not the name of a cluster",
            hint="it says which cluster may be overwritten: cp.config.cluster.name has the name",
        )
    return name


def _local(config: Config, *, alone: bool) -> Local:
    """The stopped node as node/keys.py will open it."""
    from ..crypto.recipients import Recipient
    from ..recovery.stored_ends import find_stored_ends
    from .offline import Local

    keys = [load_key_file(path) for path in config.backup.encryption_key_file]
    own = config.secrets.key_file
    return Local(
        config.node.data_dir,
        keys,
        [Recipient.parse(text) for text in config.backup.encryption_recipients],
        wrapping=load_key_file(own) if own is not None else next(iter(keys), None),
        node_name=config.node.name,
        cluster_name=config.cluster.name,
        address=None if alone else config.raft.advertised,
        peers=config.raft.peers,
        find_ends=lambda: find_stored_ends(config, keys),
    )
