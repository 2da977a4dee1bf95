"""Recover into the data directory of a program that embeds its node (the option `--data-dir`).

That program has its own key, address and settings, so nothing else is set up.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from click.core import ParameterSource

from heroctl_core.base.clock import SystemClock
from heroctl_core.base.formatting import shell_quote
from heroctl_core.base.interpreter import suspend_gc
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import RecoveryError, UsageError
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.node.offline.state import DataDirStage, classify_data_dir
from heroctl_core.node.restores.probing import probe_peers
from heroctl_core.recovery.facts import RestoreOptions, StoredEnds
from heroctl_core.recovery.planning.content import ArchiveContent
from heroctl_core.recovery.planning.plan_json import serialize_plan

from ..backups import old_machines, possible_loss, restores, states
from ..local.arguments import find_embedded_node
from .keys import merge_kits, read_key_option

if TYPE_CHECKING:
    from heroctl_core.responses.restores import PlanJson

# The parameters of `recover` that set up a server.
_SERVER_PARAMETERS: Final = frozenset(
    {"address", "advertise", "name", "config_file", "start"}
    | {"earlier_settings", "keep_s3_credentials"}
)


@dataclass(frozen=True, slots=True)
class EmbeddedFiles:
    """The only directory that the recovery writes."""

    data_dir: Path

    def check_usable(self) -> None:
        """Refuse the options of a server, and a directory whose node runs or has run."""
        context = click.get_current_context()
        for parameter in context.command.params:
            source = context.get_parameter_source(parameter.name or "")
            if parameter.name in _SERVER_PARAMETERS and source is ParameterSource.COMMANDLINE:
                raise UsageError(
                    f"{parameter.opts[0]} and --data-dir cannot be used together",
                    hint="the program passes its address and settings to open() or connect()",
                )
        if classify_data_dir(self.data_dir) is DataDirStage.IN_USE:
            raise RecoveryError(
                f"{self.data_dir} is in use or has data: nothing was changed",
                hint="to replace its state: heroctl snapshot restore --latest --force-bootstrap "
                f"--data-dir {shell_quote(self.data_dir)}",
            )

    def load_key(self, given: Sequence[BackupKey], newest_ids: Sequence[str] = ()) -> BackupKey:
        """Return the keys `given` as one kit, or else the node's key, or else ask for one."""
        if given:
            return merge_kits(given, newest_ids)
        node = find_embedded_node(self.data_dir, ())
        return read_key_option(str(node.key_files[0]) if node and node.key_files else "-")

    @suspend_gc()
    def restore(
        self,
        source: states.SelectedArchive,
        key: BackupKey,
        options: RestoreOptions,
        newest: ArchiveContent | None,
        *,
        dry_run: bool,
        yes: bool,
    ) -> PlanJson:
        """Restore `source` after confirmation. Return the report, or a dry run's plan."""
        ends = source.stored_ends or StoredEnds()
        local = LocalSettings(self.data_dir, [key], wrapping=key, find_ends=lambda: ends)
        losses = possible_loss.list_reported()
        options = replace(options, archive_name=source.name, _possible_loss=losses)
        with open_restore(
            source.path,
            local,
            options,
            probe=lambda peers: probe_peers(
                peers, local.find_cluster_name(), [key], None, SystemClock()
            ),
            thorough=dry_run,
            newest=newest,
        ) as opened:
            plan = old_machines.review_offline_plan(opened.plan, dry_run=dry_run, yes=yes)
            if dry_run:
                return serialize_plan(plan)
            return replace(opened, plan=plan).execute(restores.report_stage).to_json()
