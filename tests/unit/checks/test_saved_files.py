"""Each kind of file gives the value that 0.12.0 reads, however an editor or shell has saved it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from heroctl_cli.delivery.templates import ValueTemplate
from heroctl_cli.importing.env_file import iter_raw_assignments
from heroctl_cli.setup.destination import BucketOptions, build_destination
from heroctl_cli.setup.keys import read_kit
from heroctl_core.base.files.secret_files import read_secret
from heroctl_core.client.discovery import load_contexts
from heroctl_core.config.documents import parse_values, read_text_file
from heroctl_core.config.load import load
from heroctl_core.config.model import Secret
from heroctl_core.config.yaml_foreign import parse_foreign_documents
from heroctl_core.crypto.keys import BackupKey

KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n"
KEY_ID = BackupKey(bytes(range(32))).key_id


def read_documents(path: Path) -> object:
    return list(parse_values(read_text_file(path), name="f"))


def read_import(path: Path) -> object:
    return parse_foreign_documents(read_text_file(path))


def read_env(path: Path) -> object:
    return {name: text for name, _, text in iter_raw_assignments(read_text_file(path), "f")}


def read_credentials(path: Path) -> object:
    storage = build_destination("s3://bucket/p/", BucketOptions(credentials_file=path))
    return storage.access_key_id, storage.secret_access_key


def render_template(path: Path) -> object:
    return ValueTemplate(read_text_file(path), "f").render(lambda *_, **__: [])


FILES: dict[str, tuple[Callable[[Path], object], str, object]] = {
    "server": (lambda p: load(p).node.data_dir, "node:\n  data_dir: /jörg\n", Path("/jörg")),
    "yaml": (read_documents, "a: ü # c\n---\nb: |\n  x\n  y\n", [{"a": "ü"}, {"b": "x\ny\n"}]),
    "json": (read_documents, '[{"a": "ü"},\n\t{"b": 1.5}]\n{"c": 1}', [
        {"a": "ü"}, {"b": 1.5}, {"c": 1},
    ]),
    "env": (read_env, "# c\nexport A=ü # c\nB='x\ny'\nC=\n", {"A": "ü", "B": "x\ny", "C": ""}),
    "compose": (read_import, "x: &a {k: 1}\ny: &a {k: 02}\nz:\n  <<: *a\n  m: NO\n", [
        {"x": {"k": "1"}, "y": {"k": "02"}, "z": {"k": "02", "m": "NO"}},
    ]),
    "kubernetes": (read_import, "---\ndata:\n  a: 3.10\n---\n", [{"data": {"a": "3.10"}}]),
    "consul": (read_import, '[\n\t{"key": "ü", "value": null}\n]', [[{"key": "ü", "value": None}]]),
    "key": (lambda p: read_kit(str(p)).key.key_id, KEY, KEY_ID),
    "kit": (
        lambda p: read_kit(str(p)).cluster,
        f"# HeroCtl recovery kit for cluster shop, key id {KEY_ID}\n#\n{KEY}",
        "shop",
    ),
    "token": (read_secret, " hct_abc\n\n", "hct_abc"),
    "password": (lambda p: read_secret(p, allow_any_text=True), "'pä ss'\n", "'pä ss'"),
    "contexts": (lambda p: load_contexts(p)["a"].addr, "contexts:\n  a:\n    addr: h:1\n", "h:1"),
    "template": (render_template, "ü = {{ 80 + 1 }}", "ü = 81".encode()),
    "aws-ini": (
        read_credentials,
        "[default]\n; Ann's\naws_access_key_id = id ; Ann's\naws_secret_access_key = #a;b/c=\n",
        ("id", Secret("#a;b/c=")),
    ),
    "aws-env": (
        read_credentials,
        'NOTE="open\nexport AWS_ACCESS_KEY_ID=id # c\nAWS_SECRET_ACCESS_KEY="a ;\\n$b" ; c\n',
        ("id", Secret("a ;\\n$b")),
    ),
    "aws-quotes": (
        read_credentials,
        "AWS_ACCESS_KEY_ID='it's'\nAWS_SECRET_ACCESS_KEY=\"a\\\"\n",
        ("it's", Secret("a\\")),
    ),
}  # fmt: skip
# Windows editors add a byte order mark, and PowerShell writes UTF-16.
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")


@pytest.mark.parametrize("kind", FILES)
def test_file_has_one_value_in_every_saved_form(tmp_path: Path, kind: str) -> None:
    read, text, expected = FILES[kind]
    path = tmp_path / kind
    path.touch(0o600)
    for encoding in ENCODINGS:
        for newline in ("\n", "\r\n"):
            path.write_text(text, encoding, newline=newline)
            assert read(path) == expected, (encoding, newline)
