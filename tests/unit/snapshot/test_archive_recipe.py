"""Tests that examples/open_archive.py reads archives without HeroCtl."""

from __future__ import annotations

import json
import subprocess
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane
from heroctl_core.base.codec import pack, unpack
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.state.metrics import BLOCK_MS
from tests.harness.backups.archives import Workshop
from tests.harness.paths import ROOT, VECTORS

pytestmark = pytest.mark.process


RELEASES = VECTORS / "releases"
# These cover steps, a steady rise, a fall, and values with no short decimal form.
VALUES = (0.0, 5.0, 11.0, 17.0, 23.25, 300.0, 7.0, 8.0, -2.5, 1 / 3, 1e300, 4.0)
PROGRAM = ROOT / "examples/open_archive.py"


@pytest.fixture
def recipe(tmp_path: Path) -> Path:
    """Copy the program out of the checkout."""
    program = PROGRAM.read_text()
    assert "heroctl_core" not in program
    path = tmp_path / "open_archive.py"
    path.write_text(program)
    return path


@pytest.fixture
def workshop(workshop: Workshop) -> Workshop:
    """Add a keyring and packed specs, as a real cluster has."""
    keyring = Keyring.create()
    workshop.tables["keyring"].put("keyring/one", keyring.export())
    sealed = keyring.seal("secrets/one", b"\xff")
    workshop.tables["secrets"].put("secrets/one", pack({"sealed": sealed}))
    for key, row in workshop.rows("jobs"):
        workshop.tables["jobs"].put(key, pack({"spec": pack(unpack(row)["spec"])}))
    return workshop


def run(
    recipe: Path, workshop: Workshop, key: str = "backup.key"
) -> subprocess.CompletedProcess[str]:
    """Run the recipe on the workshop's archive."""
    return run_script(recipe, workshop.target, workshop.folder / key)


def run_script(*paths: Path) -> subprocess.CompletedProcess[str]:
    """Run a script from another directory, as an operator would."""
    arguments = [sys.executable, "-P", *map(str, paths)]
    return subprocess.run(arguments, capture_output=True, text=True, check=False, cwd="/")


def rows_in(done: subprocess.CompletedProcess[str], section: str) -> dict[str, Any]:
    """Return the printed rows of a section by key."""
    assert done.returncode == 0, done.stderr
    lines = map(json.loads, done.stdout.splitlines())
    return {line["key"]: line["row"] for line in lines if line["section"] == section}


def test_recipe_prints_every_record_in_order(recipe: Path, workshop: Workshop) -> None:
    workshop.save(audit_head=b"head")
    done = run(recipe, workshop)
    for kind in workshop.tables:
        assert list(rows_in(done, kind)) == [key for key, _ in workshop.rows(kind)]
    specs = {key: {"spec": unpack(unpack(row)["spec"])} for key, row in workshop.rows("jobs")}
    assert rows_in(done, "jobs") == specs
    assert rows_in(done, "secrets") == {"secrets/one": {"value_base64": "/w=="}}


@pytest.mark.parametrize("path", sorted(RELEASES.glob("*.tar.gz")), ids=lambda path: path.stem)
def test_recipe_reads_archives_of_every_release(recipe: Path, path: Path, tmp_path: Path) -> None:
    result = json.loads(path.with_name(f"{path.name[:-7]}.json").read_text())
    key = tmp_path / "key"
    key.write_text(result["backup_key"])
    done = run_script(recipe, path, key)
    secrets = rows_in(done, "secrets")
    assert {name: row["value"] for name, row in secrets.items()} == result["secrets"]
    assert {row["history"][0]["value"] for row in secrets.values()} == {"an older value"}
    web = rows_in(done, "jobs")["web"]
    assert web["spec"] == {"image": "shop/web:2.14", "replicas": 2} and web["status"]
    for row in rows_in(done, "metrics").values():
        assert [value for _, value in row["samples"]] == [1.25, 1.0, 0.75, 0.5, 0.25]
        assert {b[0] - a[0] for a, b in pairwise(row["samples"])} == {60_000}


@pytest.mark.parametrize("encrypted", [True, False])
def test_recipe_prints_secrets_and_samples_of_a_node(
    recipe: Path, tmp_path: Path, *, encrypted: bool
) -> None:
    key = tmp_path / "key"
    archive = tmp_path / "snap.tar.gz"
    generate_key_file(key)
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=key) as plane:
        plane.secrets.put("db-password", "correct horse")
        start_ms = plane.view().time_ms // BLOCK_MS * BLOCK_MS
        samples = [(start_ms + n * 977, value) for n, value in enumerate(VALUES)]
        plane.metrics.append("requests", samples)
        plane.snapshot.save(archive, encrypted=encrypted)
    done = run_script(recipe, archive, key)
    assert rows_in(done, "secrets")["db-password"]["value"] == "correct horse"
    [found] = rows_in(done, "metrics").values()
    assert list(map(tuple, found["samples"])) == samples
    generate_key_file(tmp_path / "other")
    assert "wrong key" in run_script(recipe, archive, tmp_path / "other").stderr


def test_recipe_opens_an_archive_for_a_recipient(recipe: Path, workshop: Workshop) -> None:
    workshop.save(wrappers=[BackupKey(bytes(32)).recipient, workshop.key.recipient])
    done = run(recipe, workshop)
    assert done.returncode == 0, done.stderr
    assert len(done.stdout.splitlines()) == 205 + 7


def test_recipe_reads_sections_of_many_chunks(recipe: Path, workshop: Workshop) -> None:
    workshop.tables["metrics"].put("noise", pack({"noise": bytes(range(256)) * 700}))
    for i in range(40):
        noise = bytes((i * j * j) % 251 for j in range(60_000))
        workshop.tables["jobs"].put(f"n{i}", pack({"noise": noise}))
    workshop.save()
    done = run(recipe, workshop)
    assert done.returncode == 0, done.stderr
    assert len(done.stdout.splitlines()) == 205 + 1 + 40 + 7


def test_recipe_rejects_wrong_key_and_damage(recipe: Path, workshop: Workshop) -> None:
    workshop.save()
    other = workshop.folder / "other.key"
    other.write_text("A" * 43 + "=\n")
    assert "wrong key" in run(recipe, workshop, "other.key").stderr
    data = bytearray(workshop.target.read_bytes())
    data[data.index(b"sections/02-jobs") + 600] ^= 1
    workshop.target.write_bytes(data)
    done = run(recipe, workshop)
    assert done.returncode != 0
    assert done.stdout == ""
