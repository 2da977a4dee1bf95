"""Find deny rules whose name pattern cannot match what its author probably meant.

Such a rule protects nothing, and nothing else reveals that. A put therefore refuses it. A stored
policy may still have one, because its meaning must not change, so the status names it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from ..base.kinds import KINDS
from .permissions import compile_glob

_CHARACTER_SET: Final = re.compile(r"\[!?+\]?+[^]]*\]")
_ONE_RULE_EACH: Final = "write one rule for each pattern"
_WILDCARDS: Final = "the only wildcards are *, ? and [abc]"
_REGEX: Final = f"it is not a regular expression; {_WILDCARDS}"
# These apply to the whole pattern.
_SET_MISTAKES: Final = (
    (r"\[\^", "^ does not negate a set; write [!abc]"),
    (r"\[[^]]*[,|*\s][^]]*\]", f"brackets match a single character; {_ONE_RULE_EACH}"),
    (r"\][+{]|\]\.\*", _REGEX),
)
# These apply after each set of characters has been replaced by "?".
_MISTAKES: Final = (
    (r"[{}]", f"braces and variables are not expanded; {_ONE_RULE_EACH}"),
    (r"[,;|]", f"it is one pattern, not a list; {_ONE_RULE_EACH}"),
    (r"\s", f"a space is part of the name; {_ONE_RULE_EACH}"),
    (r"^[\^~]|\$$|[()\\]|\.\+|(^|[-_/])\.\*", _REGEX),
    (r"\$", "variables are not expanded"),
    (r"^!", "! does not negate a pattern"),
    (r"^['\"`]|['\"`]$", "the quotes are part of the name"),
    (r"%$|^%|(^|/)\+(/|$)", _WILDCARDS),
    (r"[\[\]]", "a bracket is not paired"),
    (r"^/|//|\.\.|(^|/)\./", 'no name begins with "/", or contains "//", "/./" or ".."'),
    (r"/$|^[^*?]*[-_]$", "it is not a prefix; add * at the end"),
)
# The characters that no name of a resource type has, if it allows fewer than other types do.
_FOREIGN_CHARACTERS: Final = {
    "extension": r"[^*?a-z0-9-]",
    "metrics": r"[^*?A-Za-z0-9_:.]",
    "operator": r"[^*?A-Za-z0-9._-]",
}


def list_pattern_warnings(policy: str, rules: Iterable[Mapping[str, object]]) -> list[str]:
    """Return a warning for each deny rule of a valid policy that probably protects nothing."""
    warnings = []
    for number, rule in enumerate(rules, 1):
        resource = str(rule["resource"])
        pattern = str(rule["name"])
        if rule.get("effect") == "deny" and (mistake := find_pattern_mistake(resource, pattern)):
            warnings.append(
                f"rule {number} of policy {policy} may deny nothing with {pattern!r}: {mistake}"
            )
    return warnings


def find_pattern_mistake(resource: str, pattern: str) -> str | None:
    """Explain why `pattern` probably matches no name of the resource type, or return None."""
    if resource == "snapshot":
        return None if compile_glob(pattern)("*") else "the name of a snapshot rule must be *"
    plain = _CHARACTER_SET.sub("?", pattern)
    for text, mistakes in ((pattern, _SET_MISTAKES), (plain, _MISTAKES)):
        for expression, explanation in mistakes:
            if re.search(expression, text):
                return explanation
    if resource in _FOREIGN_CHARACTERS and (
        foreign := re.search(_FOREIGN_CHARACTERS[resource], plain)
    ):
        return f"no name of the resource {resource} contains {foreign[0]!r}"
    first, slash, _ = pattern.partition("/")
    kinds = [kind for kind in KINDS.values() if kind.resource == resource]
    if slash and any(first in (resource, kind.name, kind.collection) for kind in kinds):
        return f'the kind is not part of the name; remove "{first}/"'
    return None
