"""Invisible and look-alike characters are rejected in new names, labels and patterns."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.commands import PutJob

CONFUSABLE = {
    "web\xa0": r"U\+00A0 \(no-break space\)",
    "\u201cweb\u201d": r"U\+201C \(left double quotation mark\)",
    "\u2013web": r"U\+2013 \(en dash\)",
    "we\u200bb": r"U\+200B \(zero width space\)",
    "we\u200db": r"U\+200D \(zero width joiner\)",
    "we\nb": r"U\+000A \(control character\)",
    "cafe\u0301": r"U\+00E9 \(latin small letter e with acute\)",
}
PUTS: dict[str, Callable[[Catalogue, str], object]] = {
    "job name": lambda c, odd: c.jobs.put(odd, {}),
    "secret name": lambda c, odd: c.secrets.put(odd, b"x"),
    "policy name": lambda c, odd: c.acl.put_policy(odd, []),
    "role name": lambda c, odd: c.acl.roles.put(odd, []),
    "token name": lambda c, odd: c.acl.put_token(odd),
    "node name": lambda c, odd: c.nodes.put(odd, address="10.0.0.1"),
    "ingress name": lambda c, odd: c.ingress.put(odd, host="a", job="web", port=1),
    "labels of job web: team": lambda c, odd: c.jobs.put("web", {}, labels={"team": odd}),
    "labels of node a: key": lambda c, odd: c.nodes.put("a", address="b", labels={odd: "x"}),
    "node a: address": lambda c, odd: c.nodes.put("a", address=odd),
    "ingress a: host": lambda c, odd: c.ingress.put("a", host=odd, job="web", port=1),
    "policy a, rule 1: name": lambda c, odd: c.acl.put_policy(
        "a", [{"resource": "secret", "name": odd, "actions": ["read"], "effect": "deny"}]
    ),
}


@pytest.mark.parametrize("place", PUTS)
@pytest.mark.parametrize("odd", CONFUSABLE)
def test_confusable_characters_are_rejected(catalogue: Catalogue, place: str, odd: str) -> None:
    """Otherwise two jobs could appear to share a name, or a deny rule could match nothing."""
    with pytest.raises(CommandRejected, match=f"^{place} .*{CONFUSABLE[odd]}") as caught:
        PUTS[place](catalogue, odd)
    assert caught.value.reason == "invalid"


def test_trailing_space_in_a_rule_pattern_is_rejected(catalogue: Catalogue) -> None:
    """Quoted YAML preserves the space, and the rule would match nothing."""
    rule = {"resource": "secret", "name": "pay-* ", "actions": ["read"], "effect": "deny"}
    with pytest.raises(CommandRejected, match=r"rule 1: name 'pay-\* ' has U\+0020 \(space\)"):
        catalogue.acl.put_policy("a", [rule])


def test_ordinary_words_in_any_language_are_valid_names(catalogue: Catalogue) -> None:
    for name in (
        "J\xf6rg",
        "\u6771\u4eac \u652f\u5e97",
        "O\u2019Brien",
        "a b",
        "\u0926\u0941\u0915\u093e\u0928",
    ):
        catalogue.jobs.put(name, {}, labels={name: name, "empty": ""})
        assert catalogue.jobs.get(name).labels[name] == name


def test_existing_rows_with_confusable_names_remain_usable(catalogue: Catalogue) -> None:
    """The state machine still accepts them, because nodes of other releases may write them."""
    odd = "web\xa0"
    catalogue.submit(PutJob(odd, pack({}), {"team": odd}, None), OPERATOR).result()
    catalogue.jobs.put_status(odd, {"running": 1})
    assert catalogue.jobs.get(odd).labels == {"team": odd}
    assert [job.name for job in catalogue.jobs.list(labels={"team": odd})] == [odd]
    catalogue.jobs.delete(odd)
    with pytest.raises(CommandRejected, match="does not exist") as caught:
        catalogue.jobs.get(odd)
    assert "U+00A0" in str(caught.value.hint)
