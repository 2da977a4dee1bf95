"""`heroctl secret`: manage secrets. `get` shows a secret's value, but `list` never does.

`get --value` prints only the value. This is not the default in a pipe, so that `secret get NAME |
secret put -f -` copies a secret together with its metadata.
"""

from __future__ import annotations

from .resource import build_resource_group
from .secret_reencrypt import reencrypt_secrets

command = build_resource_group(
    "secret",
    "Manage secrets. The node that receives a value encrypts it before replicating it.",
    {"METADATA": "metadata"},
)
command.add_command(reencrypt_secrets)
