"""Format values for people, quote them for a shell, and hide secrets."""

from ..base.formatting import (
    describe_type,
    did_you_mean,
    format_age,
    format_count,
    format_latency,
    format_size,
    quote_last_argument,
    shell_quote,
)
from ..base.redaction import HIDDEN, is_plain_word, redact

__all__ = [
    "HIDDEN",
    "describe_type",
    "did_you_mean",
    "format_age",
    "format_count",
    "format_latency",
    "format_size",
    "is_plain_word",
    "quote_last_argument",
    "redact",
    "shell_quote",
]
