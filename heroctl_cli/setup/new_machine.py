"""Let `heroctl snapshot restore FILE` set up a freshly installed machine, as `recover` does.

The node then has the identity and certificates of the archive's cluster, whose old members would
join it and lose their later writes. The operator must therefore declare them destroyed first.

The node's key must open the archive's shared configuration. `--key-file` counts as that key only if
none is installed.

Every offline restore imports this module, so the code that sets up a machine is imported on use.
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from heroctl_core.base.formatting import shell_quote
from heroctl_core.config.model import DEFAULT_CONFIG_FILE, Config
from heroctl_core.crypto.keys import BackupKey, load_key_file
from heroctl_core.errors import ArchiveError, ConfigError, RecoveryError, UsageError
from heroctl_core.node.offline.state import DataDirStage
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning.restored_settings import restores_shared_config
from heroctl_core.recovery.shared_config import read_archived_shared_config
from heroctl_core.snapshot.archive import open_archive

from ..backups import old_machines, states
from ..local.this_machine import LocalMachine

if TYPE_CHECKING:
    from heroctl_core.responses.restores import PlanJson

    from .node_files import NodeFiles


@dataclass(frozen=True, slots=True)
class NewMachine:
    """A freshly installed machine that can become the first node of an archive's cluster."""

    files: NodeFiles
    keys: tuple[BackupKey, ...]
    source: states.SelectedArchive
    cluster: str
    archive_key_ids: tuple[str, ...]

    def should_replace_cluster(self, options: RestoreOptions, *, dry_run: bool) -> bool:
        """Return whether the operator declares the old machines destroyed, asking if necessary.

        If not, the restore makes a copy under the sample's name. A command that could not confirm
        that copy either is refused here, with both choices.
        """
        consequence = "If not, this makes a copy without its settings and backups"
        if options.others_destroyed or old_machines.are_destroyed(self.cluster, consequence):
            return True
        copy_name = Config().cluster.name
        hint = (
            f"if all old machines of cluster {self.cluster} are permanently gone, pass "
            f"--others-destroyed --yes --confirm-cluster {shell_quote(self.cluster)}; for a copy "
            f"without backups, pass --yes --confirm-cluster {shell_quote(copy_name)}"
        )
        if options.confirm_cluster not in (None, copy_name):
            raise RecoveryError(
                f"cluster {self.cluster} may still exist: nothing was changed", hint=hint
            )
        if options.confirm_cluster is None and not (dry_run or sys.stdin.isatty()):
            raise UsageError(
                "cannot ask for confirmation without a terminal: nothing was changed", hint=hint
            )
        return False

    def restore(
        self, address: str | None, options: RestoreOptions, *, dry_run: bool, yes: bool
    ) -> PlanJson:
        """Replace server.yaml and restore the archive. Return the report, or a dry run's plan."""
        from .node_options import NodeOptions
        from .recovered_node import plan_setup, set_up_and_restore

        self.files.check_usable(DataDirStage.EMPTY)
        node = NodeOptions(
            self.files, address, advertise=None, name=None, key_files=(), start=False
        )
        options = replace(options, others_destroyed=True, has_unit=node.is_service)
        key = self.files.load_key(self.keys, self.archive_key_ids)
        setup = plan_setup(node, self.source, key, self.archive_key_ids, options)
        return set_up_and_restore(setup, self.source, options, dry_run=dry_run, yes=yes)


def recognize_new_machine(
    machine: LocalMachine, source: states.SelectedArchive, options: RestoreOptions
) -> NewMachine | None:
    """Return the machine if it is freshly installed and its key opens the archive's settings."""
    if machine.config is None or machine.has_node or not restores_shared_config(options):
        return None
    if machine.is_embedded:
        return None
    from .node_files import NodeFiles

    config_file = Path(os.environ.get("HEROCTL_CONFIG") or DEFAULT_CONFIG_FILE)
    files = NodeFiles(config_file.absolute(), machine.data_dir.absolute())
    if not files.has_sample_config:
        return None
    # As in every restore, a given key becomes the node's own only if none is installed.
    installed = [path for path in machine.config.backup.encryption_key_file if path.exists()]
    try:
        keys = tuple(map(load_key_file, installed or machine.key_files))
        with open_archive(source.path, keys, allow_unencrypted=not options.encrypted) as archive:
            shared = read_archived_shared_config(archive, keys)
            cluster = archive.manifest.header.cluster_name
            key_ids = archive.outline.key_ids
    except (ArchiveError, ConfigError):
        return None  # The ordinary restore reports what prevents it.
    if shared is None or options.confirm_cluster not in (None, cluster):
        return None
    return NewMachine(files, keys, source, cluster, key_ids)


def reject_unused_address(address: str | None, machine: LocalMachine) -> None:
    """Raise UsageError for --address in a restore that does not set up the machine.

    The configured address is accepted, so that repeating a killed command finishes it.
    """
    if address is None:
        return
    from .node_options import add_default_port

    configured = None if machine.config is None else machine.config.raft.listen
    if add_default_port(address) != configured:
        raise UsageError(
            "--address applies only if the restore sets up this machine: nothing was changed",
            hint="that needs --others-destroyed, the installer's unchanged server.yaml, an empty "
            "data directory, and the key and name of a cluster that has a shared configuration. "
            "Otherwise leave it out, and set raft.listen in server.yaml",
        )
