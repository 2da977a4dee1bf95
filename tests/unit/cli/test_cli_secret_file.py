"""`heroctl secret put NAME --from-file FILE`: what is stored is the file."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.harness.memory_node import ServedNode


def test_a_file_is_stored_as_it_is(served: ServedNode, cli: Any, tmp_path: Path) -> None:
    """Every byte, also a newline at the end, which is told; and the metadata stays."""
    file = tmp_path / "tls.key"
    for value in (b"\x00\xff\r\n", b"hunter2\n", b"hunter2"):
        served.node.secrets.put("tls", b"before", metadata={"owner": "shop"})
        file.write_bytes(value)
        done = cli("secret", "put", "tls", "--from-file", file)
        assert done.code == 0 and done.out.startswith("secret tls: revision "), done.err
        assert ("newline at the end" in done.err) == value.endswith(b"\n")
        stored = served.node.secrets.get("tls")
        assert (stored.value, stored.metadata) == (value, {"owner": "shop"})
    assert cli("secret", "put", "new", "--from-file", "-", stdin=b"\xfe").code == 0
    assert served.node.secrets.get("new").value == b"\xfe"
    assert cli("secret", "put", "new", "--from-file", file, "--expect", "0").code == 14


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("db", "NAME and --from-file must be given together"),
        ("--from-file {file}", "NAME and --from-file must be given together"),
        ("db --from-file {file} -f {file}", "must be given together"),
        ("", "heroctl secret put -f FILE"),
        ("db --from-file {file}.gone", "no such file"),
        ("db --from-file /dev/null", "is empty"),
    ],
)
def test_half_a_command_is_refused(
    served: ServedNode, cli: Any, tmp_path: Path, words: str, said: str
) -> None:
    """And nothing is written."""
    file = tmp_path / "f"
    file.write_text("value: x")
    done = cli("secret", "put", *words.format(file=file).split())
    assert done.code != 0 and said in done.err, done.err
    assert served.node.secrets.list() == []
