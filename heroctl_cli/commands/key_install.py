"""`heroctl key install`: give this node the kit of a key change."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from heroctl_core.node.keys.cache import read_key_cache

from ..setup.key_install import install_key
from ..setup.keys import (
    read_backup_key,
)
from ..terminal import output
from .key_change import load_changeable_config

if TYPE_CHECKING:
    pass


@click.command(
    "install",
    help="Replace this node's key file with KIT. Run it on each node in turn. Under systemd, it "
    "restarts the node once the others can keep a quorum. Omit KIT to paste it.",
)
@click.argument("kit", type=click.Path(allow_dash=True), default="-")
@output.add_output_option
def install_kit(kit: str) -> None:
    config = load_changeable_config()
    key = read_backup_key(kit)
    is_loaded = install_key(config, key)
    path = config.backup.encryption_key_file[0]
    text = f"node {config.node.name} runs with key {key.key_id} installed"
    if not is_loaded:
        text = f"{path} has key {key.key_id}; restart the node to load it, while the others run"
    state = read_key_cache(config.node.data_dir)
    if state is not None and state.presented != key.key_id:
        text += "\nthe old key stays valid; after the last node, run: heroctl key finish KIT"
    elif state is not None:
        text += "\nthis kit has no new key; to replace a leaked one, run: heroctl key change KIT"
    output.print_result(
        {"file": str(path), "key_id": key.key_id, "loaded": is_loaded},
        text=lambda: output.print_line(text),
    )
