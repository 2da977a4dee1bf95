"""`heroctl key finish`: complete a key change once every member has the new kit."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.crypto.key_state import KeyStage
from heroctl_core.crypto.keys import list_key_ids, load_key_file
from heroctl_core.errors import Busy, NoKey, NotApplied, OutcomeUnknown, WrongKey

from ..cluster import connection
from ..local import this_machine
from ..setup.keys import (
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
        "these members are down or without the new key",
        "run heroctl key install KIT there and start them, or heroctl cluster remove NAME",
    ),
    "secrets": (
        120.0,
        "the secrets are not all re-encrypted",
        "see the leader's log; resume a paused cluster, and recreate any damaged secret",
    ),
    "snapshot": (
        120.0,
        "no destination has a usable snapshot with the new key",
        "see heroctl backup status, and replace a failed snapshot with heroctl backup run",
    ),
    "clients": (
        25.0,  # An idle agent reports its CAs with its next heartbeat, one of which may be lost.
        "no client with these tokens has trusted the new CA",
        (
            "run heroctl tls ca on a node, append its output to each client's CA file, and use "
            "each token once. Delete unused tokens: heroctl acl token delete NAME"
        ),
    ),
    None: (30.0, "the next stage has not begun", "see heroctl status"),
}
_CUT_OFF_HINT: Final = (
    "If the remaining tokens are only stored or used by clients such as curl: "
    "heroctl key finish KIT --cut-off-clients"
)


@click.command(
    "finish",
    help="Switch the cluster to the installed key. This locks out the old one. KIT is the new kit "
    "from your vault; omit it to paste the kit. Only key ids are sent. Run it again to continue.",
)
@click.argument("copy", metavar="[KIT]", type=click.Path(allow_dash=True), default="-")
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
    for path in this_machine.resolve_local_machine(None).key_files:
        with suppress(NoKey):  # Only root may be able to read it.
            newest, *earlier = list_key_ids([load_key_file(path)])
            if key_id in earlier:
                raise WrongKey(
                    f"the kit has key {key_id}, but {path} already has the newer key {newest}",
                    hint="give the new kit, after every node has restarted with it",
                )


def _advance_until_done(
    api: TypedApi, key_ids: list[str], *, cut_off_clients: bool
) -> KeyChangeJson:
    last = None
    since_s = time.monotonic()
    has_advanced = False
    while True:
        try:
            change = api.advance_key_change(key_ids, cut_off_clients=cut_off_clients)
        except (NotApplied, OutcomeUnknown):  # Reconnecting with a new key may cause an election.
            if last is None or time.monotonic() - since_s > _WAITS[None][0]:
                raise
        else:
            if "exposed" in change:
                if not has_advanced:
                    output.warn(
                        f"nothing was changed: the cluster already used key {key_ids[0]}, and this "
                        "kit stays valid. If you have a newer kit, install it, restart every node, "
                        "and finish with that kit. To write one: heroctl key change KIT"
                    )
                return change
            stage = change["stage"]
            reason = change.get("waiting_for")
            has_advanced = has_advanced or stage != "done"
            if has_advanced and (last is None or stage != last[0]):
                output.print_notice(KeyStage(stage).describe())
            if (stage, reason) != last:
                last = (stage, reason)
                since_s = time.monotonic()
            if time.monotonic() - since_s > _WAITS[reason][0]:
                raise _build_wait_error(change)
        time.sleep(_POLL_S)


def _build_wait_error(change: KeyChangeJson) -> Busy:
    stage = KeyStage(change["stage"])
    reason = change.get("waiting_for")
    names = f": {', '.join(change['missing'])}" if "missing" in change else ""
    again = "then run heroctl key finish KIT again"
    if stage is KeyStage.DONE and reason == "members":
        return Busy(
            f"the cluster already uses key {change['key_ids'][0]}, but these members are down and "
            f"may have a newer kit{names}",
            hint=f"start them, or heroctl cluster remove NAME; {again}",
        )
    _, problem, hint = _WAITS[reason]
    return Busy(
        f"the key change is unfinished: {stage.describe()}; {problem}{names}",
        hint=f"{hint}; {again}. {_CUT_OFF_HINT}" if reason == "clients" else f"{hint}; {again}",
    )


def _format_checklist(change: KeyChangeJson) -> str:
    exposed = change["exposed"]
    lines = [
        f"the cluster uses key {change['key_ids'][0]}, and refuses the earlier keys",
        "if an earlier key has leaked:",
        "  remove the old CA from each client's CA file; until then, that key can pose as a node",
        "  review the members: heroctl cluster members",
        "  review the tokens: heroctl acl token list",
        "  replace each token that you keep: heroctl acl token put NAME --replace",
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
