"""Tests for detecting breaking changes in the public surface.

tests/unit/docs/test_reference.py checks that the code still has every name in
docs/reference/surface.txt.
"""

from __future__ import annotations

import runpy
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path

import pytest

from heroctl_core import OPERATOR, ControlPlane
from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.errors import CommandRejected
from tests.harness.paths import ROOT

SCRIPT = ROOT / "scripts" / "generators" / "public_surface.py"
SURFACE = runpy.run_path(str(SCRIPT))
lost = SURFACE["lost"]
PUT = "python put(name, spec, *, labels=, expect=)"


@pytest.mark.parametrize(
    "now",
    [
        PUT,
        "python put(name, spec, *, actor=, expect=, labels=)",
        "python put(name, spec, labels=, *, expect=)",
        "python put(name, spec=, *, labels=, expect=, ttl_s=)",
        "python put(name, spec, ttl_s=, *, labels=, expect=)",
    ],
)
def test_compatible_signature_change_is_accepted(now: str) -> None:
    assert lost([PUT], [now, "python get(name)"]) == []


@pytest.mark.parametrize(
    "now",
    [
        "python set(name, spec, *, labels=, expect=)",
        "python put(name, spec, *, labels=)",
        "python put(spec, name, *, labels=, expect=)",
        "python put(name, spec, *, labels, expect=)",
        "python put(name, spec, *, labels=, expect=, ttl_s)",
        "python put(name, spec, ttl_s, *, labels=, expect=)",
        "python put(name, *, spec, labels=, expect=)",
        "python put",
    ],
)
def test_incompatible_signature_change_is_reported(now: str) -> None:
    assert lost([PUT], [now]) == [PUT]


def test_missing_plain_entry_is_reported() -> None:
    before = [
        "command heroctl job put --expect",
        "error Busy busy exit 12 http 409",
        "key node.name",
    ]
    assert lost(before, before[:1]) == before[1:]


def test_private_argument_is_listed_only_if_it_shifts_a_public_one() -> None:
    assert SURFACE["arguments"](lambda name, _cached=0, *, _clock=0, ttl=0: 0) == "(name, *, ttl=)"
    assert SURFACE["arguments"](lambda _cached=0, name=0: 0) == "(_cached=, name=)"


def test_new_python_name_is_listed_only_when_published() -> None:
    listed = ["key node.name", "python Jobs", "python Jobs.put(name)"]
    new = ["python Jobs.drain()", "python Jobs.drained", "python Jobs.put(name, ttl_s=)"]
    offered = ["key node.name", "key node.zone", "python Jobs", *new]
    update_list = SURFACE["update_list"]
    assert SURFACE["find_unlisted"](listed, offered) == new
    assert update_list(listed, offered, []) == sorted([*listed, "key node.zone"])
    assert update_list(listed, offered, ["drain"]) == sorted([*listed, "key node.zone", new[0]])
    assert update_list(listed, offered, ["Jobs"]) == offered


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ControlPlane.open(data_dir=tmp_path_factory.mktemp("surface")) as opened:
        yield opened


@pytest.mark.process
def test_surface_lists_undocumented_attributes_of_control_plane_and_clients() -> None:
    assert {
        "python ControlPlane.doctor.examine(*, actor)",
        "python ControlPlane.stored.reconcile(*, actor=)",
        "python ControlPlane.watches.collections.may_see(event, actor)",
        "python ControlPlane.acl.tokens.table",
        "python Client.acl.tokens",
        "python AsyncClient.acl.tokens",
    } <= set(SURFACE["reachable_lines"]())


@pytest.mark.process
@pytest.mark.parametrize(
    ("part", "replacement"),
    [("alerts", "evaluate"), ("restore_tests", "begin_due"), ("rotation", "advance")],
)
def test_deprecated_look_calls_its_replacement(
    plane: ControlPlane, monkeypatch: pytest.MonkeyPatch, part: str, replacement: str
) -> None:
    owner = getattr(plane, part)
    calls = []
    with monkeypatch.context() as patch, pytest.deprecated_call(match=replacement) as caught:
        patch.setattr(owner, replacement, lambda: calls.append(replacement))
        owner.look()
    assert replacement in calls
    assert caught[0].filename == __file__


@pytest.mark.process
@pytest.mark.parametrize("path", ["doctor.look", "stored.look_again"])
def test_deprecated_alias_checks_permissions(plane: ControlPlane, path: str) -> None:
    with pytest.deprecated_call(), pytest.raises(CommandRejected, match="may not"):
        attrgetter(path)(plane)(actor=Actor("guest"))


@pytest.mark.process
def test_deprecated_fetch_returns_the_snapshot(plane: ControlPlane, tmp_path: Path) -> None:
    (own := plane.config.node.data_dir / "backups").mkdir(exist_ok=True)
    plane.snapshot.save(own / "saved.tar.gz", encrypted=False)
    (folder := tmp_path / "fetched").mkdir()
    with pytest.deprecated_call(match="repository.fetch"):
        fetched = plane.stored.fetch("saved.tar.gz", folder)
    assert fetched.read_bytes() == (own / "saved.tar.gz").read_bytes()


@pytest.mark.process
def test_deprecated_aliases_return_results(plane: ControlPlane) -> None:
    event = (1, "jobs", "web", b"", False)
    with pytest.deprecated_call():
        assert "key" in {finding.subject for finding in plane.doctor.look(actor=OPERATOR)}
    with pytest.deprecated_call():
        assert plane.stored.look_again() == []
    with pytest.deprecated_call():
        assert plane.watches.may_see(event, OPERATOR)
    with pytest.deprecated_call():
        assert not plane.watches.may_see(event, Actor("guest"))
