"""Find a cluster's addresses and credentials in the environment and in named contexts."""

from ..client.discovery import (
    ClusterContext,
    find_socket_paths,
    get_config_path,
    load_context,
    load_contexts,
    read_env_tls,
    read_env_token,
    read_token_file,
    split_addresses,
)

__all__ = [
    "ClusterContext",
    "find_socket_paths",
    "get_config_path",
    "load_context",
    "load_contexts",
    "read_env_tls",
    "read_env_token",
    "read_token_file",
    "split_addresses",
]
