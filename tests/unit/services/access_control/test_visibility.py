"""A list visits only the names that a token's rules can match, and still shows all of those."""

from __future__ import annotations

from itertools import product
from random import Random

from heroctl_core import Actor, Denied, Policy, Rule

NAMES = [*map("".join, product("ab", "ab*", "ab")), "a", "b", "c"]
GLOBS = ("*", "a*", "ab*", "b*", "a", "aba", "*a", "a?b", "[ab]a*", "a[*]*", "b*b", "c*")


def test_lists_show_exactly_the_rows_that_the_rules_allow(catalogue):
    for name in NAMES:
        catalogue.jobs.put(name.replace("*", "-"), {})
    names = [job.name for job in catalogue.jobs.list()]
    random = Random(1)
    for _ in range(400):
        rules = tuple(
            Rule("job", random.choice(GLOBS), (random.choice(["list", "read"]),), effect)
            for effect in ["allow"] * random.randint(1, 3) + ["deny"] * random.randint(0, 1)
        )
        actor = Actor("team", (Policy("team", rules),))
        prefix = random.choice(["", "a", "ab", "b", "aba"])
        expected = [n for n in names if n.startswith(prefix) and actor.may_see("job", n)]
        for before in (None, "z"):
            try:
                listed = catalogue.jobs.page(prefix, before=before, actor=actor)
            except Denied:
                listed = []
            assert [job.name for job in listed] == expected, (rules, prefix)


def test_rows_of_other_teams_are_not_visited(catalogue, monkeypatch):
    for name in ("bank-1", "shop-1", "shop-2", "web-1"):
        catalogue.jobs.put(name, {})
    actor = Actor("team", (Policy("team", (Rule("job", "shop-*1", ("list",)),)),))
    checked = []
    may_see = Actor.may_see
    monkeypatch.setattr(Actor, "may_see", lambda *args: checked.append(args[2]) or may_see(*args))
    assert [job.name for job in catalogue.jobs.list(actor=actor)] == ["shop-1"]
    assert checked == ["shop-1", "shop-2"]
