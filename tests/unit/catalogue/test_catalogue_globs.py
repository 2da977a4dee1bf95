"""`GlobSet` matches a name against many patterns efficiently."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.catalogue.access_control.authorization import Actor, Policy, Rule
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.resources import selectors as module
from heroctl_core.catalogue.resources.selectors import GlobSet

texts = st.text(st.sampled_from("ab/*?[]!-"), max_size=6)


@given(st.lists(texts, max_size=6), st.text(st.sampled_from("ab/[]!-"), max_size=6))
def test_glob_set_agrees_with_fnmatch(globs: list[str], name: str) -> None:
    assert (name in GlobSet(globs)) == any(fnmatchcase(name, glob) for glob in globs)


def test_list_compares_each_name_with_few_rules(
    monkeypatch: pytest.MonkeyPatch, catalogue: Catalogue
) -> None:
    compared = []

    def compile_counting_glob(glob: str) -> module.Match:
        return lambda name: compared.append(name) or fnmatchcase(name, glob)  # type: ignore[func-returns-value]

    monkeypatch.setattr(module, "compile_glob", compile_counting_glob)
    for number in range(50):
        catalogue.jobs.put(f"job-{number:02}-web", {})
    rules = [Rule("job", f"job-{number:02}-[vw]*", ("read",)) for number in range(0, 1000, 2)]
    actor = Actor("big", (Policy("p", tuple(rules)),))
    assert len(catalogue.jobs.list(actor=actor)) == 25
    assert len(compared) == 25
