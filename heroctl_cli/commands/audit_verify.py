"""`heroctl audit verify`: check the audit log on this machine, optionally against an archive."""

from __future__ import annotations

import base64
from pathlib import Path

import click

from heroctl_core.errors import UsageError

from ..backups import archives, stored_names
from ..cluster import connection
from ..local import this_machine
from ..terminal import output


@click.command(
    "verify",
    help="Check that the audit log has not been tampered with. With FILE, also check the log "
    "against that snapshot.",
)
@click.argument("file", required=False, type=stored_names.ArchiveParamType(allow_dash=True))
@this_machine.key_file_option
@this_machine.unencrypted_option
@connection.add_read_options
def verify_audit_log(
    addr: str | None, file: str | None, key_files: tuple[Path, ...], *, unencrypted: bool
) -> None:
    from heroctl_core.services.audit import verify_chain

    head = (
        _read_audit_chain_head_from_archive(file, key_files, unencrypted=unencrypted)
        if file is not None
        else b""
    )
    with connection.connect(addr) as client:
        response = connection.allow_stale_reads(client).get_audit_chain()
    newest = verify_chain(base64.b64decode(response["chain"]), head)
    result = {"verified": True, "newest": newest, "archive": file}
    output.print_result(
        result, text=lambda: output.print_line(f"audit log: ok up to record {newest}")
    )


def _read_audit_chain_head_from_archive(
    file: str, key_files: tuple[Path, ...], *, unencrypted: bool
) -> bytes:
    """Return the head (newest link) of the audit log's hash chain, as stored in an archive.

    Raise UsageError if the archive has no audit log.
    """
    from heroctl_core.snapshot.archive import open_archive

    keys = this_machine.resolve_local_machine(None, key_files).load_keys()
    with (
        archives.provide_archive_file(file) as path,
        open_archive(path, keys, allow_unencrypted=unencrypted) as archive,
    ):
        head = archive.audit_head()
    if not head:
        raise UsageError(
            f"cannot compare with the archive: {file} was created by a release without an audit log"
        )
    return head
