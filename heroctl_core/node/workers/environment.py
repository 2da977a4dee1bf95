"""Compare what the node has inherited from the process that started it with what a caller has.

The user, `AWS_*`, proxy and CA variables, and the `${NAME}` of a configuration file count. A caller
that omits one of the node's variables changes nothing, unless it has new `AWS_*` values.
"""

from __future__ import annotations

import hashlib
import os
from typing import Final

from .run_directory import NodeEnvironment, NodeRequest, compute_digest

# These decide whether the node can reach its buckets and alert channels.
_NETWORK_VARIABLES: Final = (
    *("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"),
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE"),
)
_AWS: Final = "AWS_*"
_HASH_ROUNDS: Final = 20_000  # A variable may be a password, so a guess must not be cheap.


def describe_environment(request: NodeRequest) -> NodeEnvironment:
    """Return what a node for `request` would inherit from this process, or raise ConfigError."""
    names = list(_NETWORK_VARIABLES)
    if config := request.arguments["config"]:
        from ...config.load import list_variables  # Import YAML only for a file.

        names += list_variables(config)
    variables = os.environ.copy()
    salt = request.fingerprint.encode()
    digests = {
        name: hashlib.pbkdf2_hmac("sha256", os.fsencode(variables[name]), salt, _HASH_ROUNDS).hex()
        for name in names
        if name in variables
    }
    # These count as one, because removing one of them, such as a session token, is a change too.
    if aws := {name: value for name, value in variables.items() if name.startswith("AWS_")}:
        digests[_AWS] = compute_digest(aws)
    return NodeEnvironment(request.fingerprint, os.geteuid(), digests)


def list_differences(caller: NodeEnvironment, node: NodeEnvironment) -> list[str]:
    """Name what differs. A script without the service's variables does not differ in them."""
    names = [name for name, digest in caller.digests.items() if node.digests.get(name) != digest]
    if _AWS not in names and node.digests.keys() - caller.digests.keys():
        names = []  # A node that this caller started would lose the variables that it omits.
    return names if caller.user_id == node.user_id else ["user", *names]
