"""`heroctl key change`, `install` and `finish`: replace the cluster's key without stopping it.

The operator carries the kit to each node, because the old key can read whatever the cluster sends.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.base.files import write_atomic
from heroctl_core.base.formatting import shell_quote
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.model import Config
from heroctl_core.crypto.keys import combine_keys, generate_key, list_key_ids, load_key_file
from heroctl_core.errors import Busy, NoKey, NotApplied, OutcomeUnknown, UsageError, WrongKey

from ..cluster import connection, local
from ..setup.key_install import install_key
from ..setup.keys import (
    format_kit,
    load_keys_for_kit,
    load_node_config,
    read_backup_key,
    read_external_copy,
)
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import KeyChangeJson

_POLL_S: Final = 0.25
_NAMES_SHOWN: Final = 20
# For each thing that a stage waits for: the seconds to wait, what is missing, and what to do then.
_WAITS: Final = {
    "members": (
        10.0,
        "these members are down, not upgraded, or without the new key",
        "run heroctl key install KIT there and start them, or heroctl cluster remove NAME",
    ),
    "secrets": (
        120.0,
        "the secrets are not all re-encrypted",
        "see the leader's log; a paused cluster must be resumed",
    ),
    "snapshot": (
        120.0,
        "no destination has a snapshot with the new key",
        "see heroctl backup status",
    ),
    "clients": (
        25.0,  # An idle agent reports its CAs with its next heartbeat, one of which may be lost.
        "the old key is locked out, but no client with these tokens has trusted the new CA",
        (
            "append the output of heroctl tls ca to each client's CA file and use it once; for "
            "clients that cannot report it, such as curl and release 0.6.0, pass --cut-off-clients"
        ),
    ),
    None: (30.0, "the next stage has not begun", "see heroctl status"),
}


def _load_changeable_config() -> Config:
    config = load_node_config()
    if config.secrets.key_file is not None:
        raise UsageError(
            "this node has a separate secrets.key_file, so its keys are changed manually",
            hint='see "With a separate secrets key" in the runbook "A key has leaked"',
        )
    return config


@click.command(
    "change",
    help="Write a recovery kit with a new key to KIT. It also has all earlier keys. Run it on one "
    "node. Nothing else changes until heroctl key install.",
)
@click.argument("kit", type=click.Path(path_type=Path))
@output.add_output_option
def write_new_kit(kit: Path) -> None:
    if str(kit) == "-":
        raise UsageError("a key cannot be written to stdout", hint="give the name of a new file")
    config = _load_changeable_config()
    key = combine_keys(generate_key(), load_keys_for_kit(config))
    write_atomic(kit, format_kit(key, config), overwrite=False)
    name = shell_quote(kit)
    steps = ["store the kit in your vault", f"on each node in turn: heroctl key install {name}"]
    if config.tls.auto:
        steps.append(
            f"append the new CA to each client's CA file: heroctl tls ca --key-file {name}"
        )
    steps.append("once, with the copy from your vault: heroctl key finish COPY")
    lines = [f"{kit}: recovery kit with the new key {key.key_id}", "next:"]
    output.print_result(
        {"file": str(kit), "key_id": key.key_id, "next_steps": steps},
        text=lambda: output.print_line("\n".join([*lines, *(f"  {step}" for step in steps)])),
    )


@click.command(
    "install",
    help="Replace this node's key file with KIT. Run it on each node in turn. Under systemd, it "
    "restarts the node once the others can keep a quorum. Omit KIT to paste it.",
)
@click.argument("kit", type=click.Path(allow_dash=True), default="-")
@output.add_output_option
def install_kit(kit: str) -> None:
    config, key = _load_changeable_config(), read_backup_key(kit)
    is_loaded, path = install_key(config, key), config.backup.encryption_key_file[0]
    text = f"node {config.node.name} runs with key {key.key_id} installed"
    if not is_loaded:
        text = f"{path} has key {key.key_id}; restart the node to load it, while the others run"
    output.print_result(
        {"file": str(path), "key_id": key.key_id, "loaded": is_loaded},
        text=lambda: output.print_line(text),
    )


@click.command(
    "finish",
    help="Switch the cluster to the installed key. This locks out the old one. COPY is the kit "
    "from your vault; omit it to paste the kit. Only key ids are sent. Run it again to continue.",
)
@click.argument("copy", type=click.Path(allow_dash=True), default="-")
@click.option(
    "--cut-off-clients",
    is_flag=True,
    help="Switch the API to the new CA even if some clients may not trust it.",
)
@connection.add_connection_options
def finish_key_change(addr: str | None, copy: str, *, cut_off_clients: bool) -> None:
    key_ids = list_key_ids([read_external_copy(copy)])
    _refuse_replaced_copy(key_ids[0])
    with connection.connect(addr) as client:
        change = _advance_until_done(TypedApi(client), key_ids, cut_off_clients=cut_off_clients)
    output.print_result(change, text=lambda: output.print_line(_format_checklist(change)))


def _refuse_replaced_copy(key_id: str) -> None:
    """Refuse an earlier kit than the installed one, which the node may not have loaded yet."""
    for path in local.resolve_local_machine(None).key_files:
        with suppress(NoKey):  # Only root may be able to read it.
            newest, *earlier = list_key_ids([load_key_file(path)])
            if key_id in earlier:
                raise WrongKey(
                    f"the copy has key {key_id}, but {path} already has the newer key {newest}",
                    hint="give the new kit, after every node has restarted with it",
                )


def _advance_until_done(
    api: TypedApi, key_ids: list[str], *, cut_off_clients: bool
) -> KeyChangeJson:
    last, since_s = None, time.monotonic()
    while True:
        try:
            change = api.advance_key_change(key_ids, cut_off_clients=cut_off_clients)
        except (NotApplied, OutcomeUnknown):  # Reconnecting with a new key may cause an election.
            if last is None or time.monotonic() - since_s > _WAITS[None][0]:
                raise
        else:
            if "exposed" in change:
                return change
            stage, reason = change["stage"], change.get("waiting_for")
            if last is None or stage != last[0]:
                output.print_notice(f"key {key_ids[0]} is at stage {stage}")
            if (stage, reason) != last:
                last, since_s = (stage, reason), time.monotonic()
            wait_s, problem, hint = _WAITS[reason]
            if time.monotonic() - since_s > wait_s:
                names = f": {', '.join(change['missing'])}" if "missing" in change else ""
                raise Busy(
                    f"the key change stopped at stage {stage}; {problem}{names}",
                    hint=f"{hint}; then run heroctl key finish again",
                )
        time.sleep(_POLL_S)


def _format_checklist(change: KeyChangeJson) -> str:
    exposed = change["exposed"]
    lines = [
        f"the cluster uses key {change['key_ids'][0]}, and refuses the earlier keys",
        "if an earlier key has leaked:",
        "  remove the old CA from each client's CA file; until then, that key can pose as a node",
        "  review the members: heroctl cluster members",
        "  review the tokens, then replace them: heroctl acl token list",
    ]
    for what, names in (
        ("the credentials of the buckets", exposed["buckets"]),
        ("the URLs and passwords of the alert channels", exposed["channels"]),
        ("the secrets", exposed["secrets"]),
    ):
        more = f" and {len(names) - _NAMES_SHOWN} more" if names[_NAMES_SHOWN:] else ""
        lines += [f"  replace {what}: {', '.join(names[:_NAMES_SHOWN])}{more}"] if names else []
    return "\n".join(
        [*lines, "  existing backups remain readable with the key that encrypted them"]
    )
