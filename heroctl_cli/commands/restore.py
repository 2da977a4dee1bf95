"""`heroctl snapshot restore`: into a stopped folder, or by a running node without a quorum.

Plan first: it is shown, refused or confirmed before anything changes. `heroctl snapshot
undo-restore` goes back to what a stopped node held before its newest restore."""

from __future__ import annotations

from base64 import b64encode
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.files import has_unit
from heroctl_core.client.http_client import TRANSFER_TIMEOUT_S, Client, first_reachable
from heroctl_core.config.model import SOCKET_NAME
from heroctl_core.errors import Busy, NoKey, Unreachable, UsageError, WrongKey
from heroctl_core.interpreter import without_collections
from heroctl_core.recovery.target import FILE_KEY_HEADER
from heroctl_core.snapshot.archive import open_archive

from ..backups import archives, online_restore, restores, running, states, stored_names
from ..cluster import connection, local
from ..terminal import output, progress

if TYPE_CHECKING:
    from heroctl_core.recovery.facts import RestoreOptions
    from heroctl_core.recovery.plan_json import PlanJson
    from heroctl_core.recovery.repository import RecoveryRequest


@click.command("restore", help=f"Bring the state in FILE back. {archives.FILE}")
@click.argument("file", type=stored_names.File(allow_dash=True), required=False)
@states.options
@click.option(
    "--force-bootstrap",
    is_flag=True,
    help="The cluster has lost its quorum for good: this node goes on alone, the others follow.",
)
@click.option("--online", is_flag=True, help="Into the running cluster, on all nodes at once.")
@restores.dry_run_option
@click.option("--yes", is_flag=True, help="Do not ask; needs --confirm-cluster.")
@click.option(
    "--confirm-cluster", metavar="NAME", help="The cluster's name, or the archive's cluster id."
)
@click.option("--expect-sha256", metavar="HEX", help="Refuse any other file.")
@restores.revoke_tokens_option
@click.option(
    "--paused",
    is_flag=True,
    help="No backups, retention, alerts or expiry until: heroctl cluster resume.",
)
@click.option(
    "--rehearsal",
    is_flag=True,
    help="Practice in an empty directory: that cluster never writes backups or sends alerts.",
)
@click.option(
    "--without",
    metavar="SECTION",
    multiple=True,
    help="Leave these rows out: metrics or ext-NAME; may be given several times.",
)
@restores.report_option
@restores.verbose_option
@local.data_dir_option
@local.key_file_option
@local.unencrypted_option
@progress.option
@connection.online
def restore(
    addr: str | None,
    file: str | None,
    moment: states.Moment,
    confirm_cluster: str | None,
    expect_sha256: str | None,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    report: Path | None,
    without: tuple[str, ...],
    *,
    force_bootstrap: bool,
    online: bool,
    dry_run: bool,
    yes: bool,
    revoke_tokens: bool,
    paused: bool,
    rehearsal: bool,
    unencrypted: bool,
) -> None:
    from heroctl_core.recovery.facts import RestoreOptions  # loads half of the library

    if online and force_bootstrap:
        raise UsageError(
            "--online and --force-bootstrap exclude each other",
            hint="--online while the cluster has a quorum, --force-bootstrap when it is lost",
        )
    if not online:
        connection.refuse_typed_cluster("to restore into that cluster while it runs: --online")
    here = local.resolve(data_dir, key_files)
    states.refuse_both(file, moment)
    connect = partial(connection.connect, addr, data_dir=data_dir, timeout_s=TRANSFER_TIMEOUT_S)
    wanted: str | RecoveryRequest
    if file is None:
        wanted = states.build_request(
            moment, here, confirm_cluster, pinned=expect_sha256 is not None
        )
        wanted = replace(wanted, prefer_running=not moment.latest)
    else:
        wanted = file
    options = RestoreOptions(
        force_bootstrap=force_bootstrap,
        newest=moment.latest,
        confirm_cluster=confirm_cluster,
        expect_sha256=expect_sha256,
        encrypted=not unencrypted,
        revoke_tokens=revoke_tokens,
        paused=paused,
        rehearsal=rehearsal,
        online=online,
        has_unit=has_unit(),
        without=without,
    )
    with ExitStack() as stack:
        source = _choose(stack, wanted, here, connect if online else None)
        if isinstance(source, str):
            with connect() as node:
                ask = online_restore.fetching(node, source)
                done = online_restore.restore(node, ask, options, dry_run=dry_run, yes=yes)
        else:
            options, archive = replace(options, archive_name=source.name), source.path
            client = _running_node(here) if force_bootstrap else None
            if online:
                client = connection.connect(addr, data_dir=data_dir)
            if client is not None:
                with client:
                    key = _key_of(archive, here)
                    ask = online_restore.uploading(client, archive, key, online=online)
                    done = online_restore.restore(client, ask, options, dry_run=dry_run, yes=yes)
            else:
                done = _offline(archive, here, options, dry_run=dry_run, yes=yes)
    restores.emit(done, report, dry_run=dry_run, yes=yes)


def _choose(
    stack: ExitStack,
    wanted: str | RecoveryRequest,
    here: local.Here,
    connect: running.Connect | None,
) -> states.Chosen | str:
    """Return the archive to restore, or the name of a snapshot that the node fetches itself."""
    if isinstance(wanted, str) and connect is not None and stored_names.is_stored(wanted):
        return wanted
    try:
        return stack.enter_context(states.choose(wanted, here, connect))
    except UsageError as error:
        if not running.is_export_unsupported(error) or isinstance(wanted, str) or connect is None:
            raise
        with connect() as node:
            return running.find_snapshot_on_old_node(node, wanted)


@without_collections()
def _offline(
    archive: Path,
    here: local.Here,
    options: RestoreOptions,
    *,
    dry_run: bool,
    yes: bool,
) -> PlanJson:
    """The report of a restore into a stopped folder, or of its dry run the plan."""
    from heroctl_core.node.offline import open_restore
    from heroctl_core.recovery.plan_json import shown_plan
    from heroctl_core.recovery.preflight import STOP

    stopped = here.stopped()
    try:
        with open_restore(
            archive,
            stopped,
            options,
            probe=here.probe(stopped),
            thorough=dry_run,
        ) as opened:
            plan = shown_plan(opened.plan)
            restores.decide(plan, options, dry_run=dry_run, yes=yes)
            return plan if dry_run else opened.execute(progress.step).to_json()
    except Busy as error:
        hint = f"stop it first: {STOP[options.has_unit]}; "
        if options.force_bootstrap:
            hint += "or let the running node do it, which needs its server.yaml: HEROCTL_CONFIG"
        else:
            hint += (
                "or let the running cluster do it: --online; or, when its quorum is lost for good,"
                " the running node: --force-bootstrap"
            )
        raise Busy(error.message, hint=hint) from error


def _key_of(archive: Path, here: local.Here) -> dict[str, str]:
    """The header with what opens this archive alone, when key files were named for it: a running
    node has those of its server.yaml only, and never gets these."""
    own = () if here.config is None else here.config.backup.encryption_key_file
    if here.key_files == own:
        return {}
    try:
        with open_archive(archive, here.keys(), allow_unencrypted=True) as opened:
            found = opened.file_keys
    except (NoKey, WrongKey) as error:
        output.warn(f"{error.message}; the node tries its own")
        return {}
    return {} if found is None else {FILE_KEY_HEADER: b64encode(found.file_key).decode()}


def _running_node(here: local.Here) -> Client | None:
    """A client of the node that holds the data folder, None when none answers there."""
    path = here.data_dir / SOCKET_NAME
    if here.config is not None and here.config.node.data_dir == here.data_dir:
        path = here.config.socket_path()
    try:
        return first_reachable([f"unix:{path}"])
    except Unreachable:
        return None


@click.command("undo-restore", help="Bring back what this node held before its newest restore.")
@click.option("--force", is_flag=True, help="Also when others have joined since, or are up.")
@restores.dry_run_option
@click.option("--yes", is_flag=True, help="Do not ask; needs --confirm-cluster.")
@click.option(
    "--confirm-cluster", metavar="NAME", help="The cluster's name, or the former cluster's id."
)
@restores.revoke_tokens_option
@restores.report_option
@restores.verbose_option
@local.data_dir_option
@local.key_file_option
@progress.option
@output.output_option
def undo_restore(
    confirm_cluster: str | None,
    data_dir: Path | None,
    key_files: tuple[Path, ...],
    report: Path | None,
    *,
    force: bool,
    dry_run: bool,
    yes: bool,
    revoke_tokens: bool,
) -> None:
    from heroctl_core.node.offline import open_undo  # loads half of the library
    from heroctl_core.recovery.facts import RestoreOptions
    from heroctl_core.recovery.plan_json import shown_plan
    from heroctl_core.recovery.preflight import STOP

    here = local.resolve(data_dir, key_files)
    stopped = here.stopped()
    options = RestoreOptions(
        force_bootstrap=force,
        confirm_cluster=confirm_cluster,
        revoke_tokens=revoke_tokens,
        has_unit=has_unit(),
    )
    try:
        with open_undo(stopped, options, probe=here.probe(stopped)) as opened:
            plan = shown_plan(opened.plan)
            restores.decide(plan, options, dry_run=dry_run, yes=yes)
            done = plan if dry_run else opened.execute(progress.step).to_json()
    except Busy as error:
        hint = (
            f"stop it first: {STOP[options.has_unit]}; or, while it runs, restore the safety copy: "
            "heroctl snapshot restore FILE --online"
        )
        raise Busy(error.message, hint=hint) from error
    restores.emit(done, report, dry_run=dry_run, yes=yes)
