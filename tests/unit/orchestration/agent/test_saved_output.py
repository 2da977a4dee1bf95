"""The masking of secrets in a job's last output."""

from __future__ import annotations

import pytest

from heroctl_core.orchestration.agent.saved_output import mask_secrets


@pytest.mark.parametrize(
    ("secrets", "output", "masked"),
    [
        ([], b"text", b"text"),
        ([b"", b"\n"], b"text\n", b"text\n"),
        ([b"pin", b"pin-code"], b"pin-code, pin", b"***, ***"),
        ([b"a.c\n"], b"abc a.c", b"abc ***"),
        ([b'p@ss"'], b'db://u:p%40ss%22@db {"p": "p@ss\\""}', b'db://u:***@db {"p": "***"}'),
        ([b"{\n  long line\xff\n}"], b"{}\r\n> long line\xff\r\n", b"{}\r\n> ***\r\n"),
    ],
)
def test_secrets_are_masked(secrets: list[bytes], output: bytes, masked: bytes) -> None:
    assert mask_secrets(output, secrets) == masked
