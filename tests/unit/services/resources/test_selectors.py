"""Label selectors follow the semantics of kubectl, and `GlobSet` matches many patterns."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.errors import UsageError
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.resources import selectors as module
from heroctl_core.services.resources.selectors import GlobSet, parse_selector

ROWS = {
    "cart": {"team": "shop", "tier": "web"},
    "db": {"team": "shop", "tier": "db", "old": ""},
    "mail": {"team": "it office"},
    "plain": {},
}


@pytest.mark.parametrize(
    ("selector", "names"),
    [
        ("", "cart db mail plain"),
        ("team=shop", "cart db"),
        ("team==shop", "cart db"),
        (" team = shop , tier = web ", "cart"),
        ("team=shop,", "cart db"),
        ("team!=shop", "mail plain"),
        ("team=it office", "mail"),
        ("tier in (web, db)", "cart db"),
        ("tier in(web,cache),team=shop", "cart"),
        ("team notin (shop)", "mail plain"),
        ("team,tier notin (db)", "cart mail"),
        ("team", "cart db mail"),
        ("!team", "plain"),
        ("! tier, team", "mail"),
        ("old=", "db"),
    ],
)
def test_selector_matches_like_kubectl(catalogue: Catalogue, selector: str, names: str) -> None:
    """`!=` and `notin` also match rows without the label."""
    for name, labels in ROWS.items():
        catalogue.jobs.put(name, {}, labels=labels)
    assert [job.name for job in catalogue.jobs.list(labels=selector)] == names.split()


@pytest.mark.parametrize(
    ("selector", "message"),
    [
        ("team shop", "'team shop' is not understood"),
        ("tier > 5", "'tier > 5' is not understood"),
        ("team in shop", "'team in shop' is not understood"),
        ("team in (shop", r"'team in \(shop' is not understood"),
        ("=shop", "'=shop' is not understood"),
        ("team=shop,=", "'=' is not understood"),
        ("team='shop'", "has quotes in it"),
        ("team=\u201cshop\u201d", r"has U\+201C"),
        ("team=it\xa0office", r"has U\+00A0"),
        ("team=shop,team=web", "requires two different values for the label team"),
    ],
)
def test_selector_that_cannot_match_is_rejected(selector: str, message: str) -> None:
    """An empty result would wrongly suggest that no such row exists."""
    with pytest.raises(UsageError, match=message):
        parse_selector(selector)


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
