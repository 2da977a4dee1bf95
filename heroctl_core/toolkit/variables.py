"""Convert secrets and settings to environment variables, as `heroctl exec` does."""

from ..base.variables import (
    SPELLING_KEY,
    VARIABLE_NAME,
    check_prefix,
    derive_variable_name,
    encode_value,
    is_protected_variable,
)
from ..client.values import fetch_stale_value_documents, fetch_value_documents, watch_changed_names

__all__ = [
    "SPELLING_KEY",
    "VARIABLE_NAME",
    "check_prefix",
    "derive_variable_name",
    "encode_value",
    "fetch_stale_value_documents",
    "fetch_value_documents",
    "is_protected_variable",
    "watch_changed_names",
]
