"""The quick scan of server.yaml finds the socket that the full loader finds, or gives up."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from heroctl_core.config import model, socket_path
from heroctl_core.config.load import load_socket_path
from heroctl_core.config.options import list_keys
from heroctl_core.config.socket_path import scan_socket_path
from tests.harness.paths import ROOT

CONFIG = """\
# A comment.
node:
  name: n1
  data_dir: "/srv/my data"  # Größe
raft:
  peers: {n1: 10.0.0.1:7101, n2: '10.0.0.2:7101'}
api:
  listen: ${ADDRESS}
  socket: /srv/a.sock
backup:
  encryption_key_file: [/a, /b]
  storage:
  - type: s3
    prefix: a b
  - type: local
alerts:
  - to:
      - a@example.org
"""
WORDS = """- : # ' " [ ] { } , & * ! | > ? $ ${HOME} ~ / \\ x é --- socket: data_dir: node:"""
SPACES = " |  |\n|\n  |\n- |: | #| # |\t|\r|\0|\xa0|\u2028|"
FRAGMENTS = WORDS.split() + SPACES.split("|")


def mutate(random: Random) -> str:
    lines = CONFIG.splitlines(keepends=True)
    for _ in range(random.randrange(3)):
        line = lines.pop(random.randrange(len(lines)))
        if random.randrange(2):
            lines.insert(random.randrange(len(lines)), line)
    text = "".join(lines)
    for _ in range(random.randrange(3)):
        start = random.randrange(len(text))
        text = text[:start] + random.choice(FRAGMENTS) + text[start + random.randrange(3) :]
    return text


def test_scan_agrees_with_the_loader_on_edited_files(tmp_path: Path) -> None:
    file = tmp_path / "server.yaml"
    random = Random(1)
    found = set()
    for _ in range(600):
        file.write_text(mutate(random))
        if path := scan_socket_path(file):
            assert path == load_socket_path(file), file.read_text()
            found.add(path)
    assert len(found) > 3


@pytest.mark.parametrize(
    "data", [CONFIG.encode(), CONFIG.encode("utf-8-sig"), CONFIG.replace("\n", "\r\n").encode()]
)
def test_usual_file_needs_no_parser(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "server.yaml").write_bytes(data)
    assert scan_socket_path(tmp_path / "server.yaml") == Path("/srv/a.sock")


def test_sample_file_needs_no_parser() -> None:
    sample = ROOT / "examples/deploy/server.yaml"
    assert scan_socket_path(sample) == load_socket_path(sample)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        CONFIG.encode("utf-16"),
        b"node:\n  data_dir: data\n",
        b"node:\n  data_dir: /${HOME}\n",
        b"node:\n  datadir: /srv\n",
        b"node:\n  data_dir: /a\nnode:\n  name: a\n",
        b"raft: {socket: /srv/a.sock}\n",
        b"node:\n  data_dir: /a\n    b\n",
        b"node:\n  data_dir: /a\nlog: [\n",
    ],
)
def test_other_files_are_left_to_the_loader(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "server.yaml").write_bytes(data)
    assert scan_socket_path(tmp_path / "server.yaml") is None


def test_scan_knows_the_keys_of_the_model() -> None:
    assert socket_path._BLOCKS.split() == list(list_keys(model.Config))
    for name, keys in socket_path._KEYS_BY_BLOCK.items():
        assert keys.split() == list(list_keys(list_keys(model.Config)[name].type))
