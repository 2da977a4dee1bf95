"""Hypothesis strategies for commands: mostly valid, with few names so that they collide."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st

from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.state.envelope import VERSION
from heroctl_core.state.outcome import Stamp

NOW_MS = 1_700_000_000_000

names = st.sampled_from(["a", "b", "team/c", "", "..", "d\n", "x" * 254])
expects = st.sampled_from([None, None, None, 0, 1, 2, 5, -1, True, "1"])
labels = st.dictionaries(st.sampled_from(["k", "l", "m"]), st.text(max_size=3), max_size=3)
json_values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=5,
)
specs = st.dictionaries(st.text(max_size=3), json_values, max_size=3).map(pack_canonical)
rules = st.fixed_dictionaries(
    {
        "resource": st.sampled_from(["job", "*", "cheese", "setting"]),
        "name": st.sampled_from(["*", "web-*"]),
        "actions": st.lists(st.sampled_from(["read", "write", "*"]), max_size=3),
        "effect": st.sampled_from(["allow", "deny"]),
    }
)
ingress_specs = st.fixed_dictionaries(
    {
        "host": st.just("shop.example.org"),
        "path": st.sampled_from(["/", "/x", "/x/", "x"]),
        "job": names,
        "port": st.sampled_from([80, 0, 65_536, True]),
        "tls": st.booleans(),
    }
)
values = st.integers(-50, 50).map(lambda n: n / 10) | st.floats() | st.integers(-(2**63), 2**63)
times = st.integers(NOW_MS - 8 * 24 * 3_600_000, NOW_MS + 8 * 3_600_000)
samples = st.lists(
    st.tuples(
        st.sampled_from(["cpu", "mem", "bad name"]),
        labels,
        st.lists(st.tuples(times, values).map(list), max_size=6),
    ).map(list),
    max_size=3,
)
accessors = st.sampled_from(["t1", "t2", "T_"])
policies = st.lists(names, max_size=2)
globs = st.lists(st.sampled_from(["*", "a", "team/*", "[", 1]), max_size=2)
hashes = st.sampled_from([b"h" * 32, b"h"])
data_keys = st.sampled_from([b"1" * 8, b"2" * 8])
sealed = st.tuples(st.just(b"\1"), data_keys, st.binary(max_size=2)).map(b"".join) | st.just(b"")
former = st.sampled_from([None, None, 1, 2, "1"])

BODIES: dict[int, st.SearchStrategy[Any]] = {
    1: st.tuples(names, specs, labels, expects),
    2: st.tuples(names, expects),
    3: st.tuples(names, sealed, labels, expects),
    62: st.tuples(names, sealed, expects),
    4: st.tuples(names, expects),
    5: st.tuples(names, st.lists(rules, max_size=2), expects),
    6: st.tuples(names, expects),
    7: st.tuples(
        accessors, names, hashes, policies, st.sampled_from([None, None, 5, -1]), expects, policies
    ),
    8: st.tuples(accessors, expects),
    9: st.tuples(names, ingress_specs, expects),
    52: st.tuples(names, ingress_specs, expects, globs, globs),
    10: st.tuples(names, expects),
    11: st.tuples(names, st.just("10.0.0.1"), labels, st.dictionaries(names, values), expects),
    12: st.tuples(names, expects),
    13: st.tuples(samples),
    14: st.tuples(times),
    15: st.tuples(st.binary(max_size=3), expects),
    16: st.tuples(st.sampled_from(["cpu", "mem", "bad name"]), labels),
    18: st.tuples(names, specs),
    19: st.tuples(st.binary(max_size=3), data_keys, expects),
    20: st.tuples(names, st.lists(sealed, max_size=3), expects),
    21: st.tuples(names, former, expects),
    22: st.tuples(names, former, expects),
}
expectations = st.tuples(
    st.just(0),
    st.tuples(
        st.sampled_from(["jobs", "nodes", "acl", "locks", "ext-heroctl-settings"]), names, expects
    ).map(list),
)
BODIES[40] = st.tuples(names, specs, expects)
BODIES[41] = st.tuples(names, expects)
BODIES[42] = st.tuples(names, former, expects)
BODIES[43] = BODIES[40]
BODIES[44] = st.tuples(names, specs, expects, expects)
BODIES[45] = BODIES[41]
operations = st.sampled_from([1, 1, 2, 3, 4, 9, 9, 52, 10, 11, 12, 5, 40, 41]).flatmap(
    lambda kind: st.tuples(st.just(kind), BODIES[kind].map(list))
)
BODIES[17] = st.tuples(st.lists((operations | expectations).map(list), max_size=6))
BODIES[23] = st.tuples(names, policies, expects)
BODIES[24] = st.tuples(names, expects)
BODIES[25] = st.tuples(accessors, hashes, st.booleans())
states = st.sampled_from([None, "ready", "lost", "lost", "asleep"])
BODIES[26] = st.tuples(names, st.binary(max_size=3), expects)
BODIES |= dict.fromkeys((27, 28, 29), st.tuples(names))
BODIES[30] = st.tuples(names, states, states, st.sampled_from([None, 60, 0]))
BODIES[31] = st.tuples(names, times)
BODIES[32] = st.tuples(names, expects)
restores = st.sampled_from(["r1", "r1", "r2"])
staged = st.lists(st.tuples(names, st.just(b"\x80")).map(list), max_size=2)
BODIES[33] = st.tuples(restores, st.sampled_from(["", "", "jobs", "x"]), staged)
BODIES[34] = st.tuples(
    restores, st.sampled_from([0, 1, -1, 2**64 - 1]), times, st.just({}), st.booleans()
)
BODIES[46] = st.tuples(
    restores, st.sampled_from(["ext-notes", "jobs"]), st.lists(names, max_size=2)
)
BODIES[47] = st.tuples(names, st.binary(max_size=3), st.sampled_from([None, "", "0" * 64]))
BODIES[50] = BODIES[18]
BODIES[51] = st.tuples(
    st.just("notes"),
    st.just(1),
    st.lists(st.tuples(names, st.none() | st.binary(max_size=3)).map(list), max_size=3),
    st.sampled_from([None, None, ["conflict", "taken"]]),
    st.none() | st.binary(max_size=3),
    st.lists(st.tuples(names, st.none()).map(list), max_size=1),
    st.sampled_from([None, None, bytes(32)]),
    st.sampled_from([0, NOW_MS]),
    *map(st.just, (None, b"n1", 50)),
)
BODIES[36] = st.tuples(restores)
BODIES[35] = st.tuples(st.just("notes"), st.just(1), st.binary(max_size=3))
leases = st.sampled_from([b"1" * 16, b"2" * 16, b"3" * 16, b"short"])
BODIES[37] = st.tuples(names, leases, names, st.sampled_from([5_000, 15_000, 1]), st.just(""))
BODIES[38] = st.tuples(st.lists(st.tuples(names, leases).map(list), max_size=3))
BODIES[39] = st.tuples(names, st.booleans())
BODIES[53] = st.tuples(st.integers(0, 2), staged)
BODIES[60] = BODIES[37]
BODIES[61] = st.tuples(names, names, expects)
BODIES[63] = st.tuples(
    st.sampled_from(["notes", "heroctl-cluster"]),
    st.integers(0, 2),
    names,
    st.binary(max_size=3),
    st.sampled_from([None, b"", bytes(16)]),
)
prefixes = names | st.just("team/")
BODIES[64] = BODIES[65] = st.tuples(prefixes, st.sampled_from([None, None, b""]))
junk = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.text(max_size=4)
    | st.binary(max_size=40),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.text(max_size=3) | st.binary(max_size=3), inner, max_size=3)
    ),
    max_leaves=8,
)


def packable(value: object) -> bool:
    try:
        pack(value)
    except (OverflowError, TypeError, ValueError):
        return False
    return True


@st.composite
def commands(
    draw: st.DrawFn, kinds: tuple[int, ...] = tuple(BODIES), newest: int = VERSION
) -> tuple[bytes, Stamp]:
    """Draw an encoded envelope of a known kind, usually with a valid body, and a stamp."""
    kind = draw(st.sampled_from(kinds))
    body: Any = list(draw(BODIES[kind]))
    if (
        kind != 35 and draw(st.integers(0, 9)) == 0
    ):  # replace a field, so that only one thing is wrong
        body[draw(st.integers(0, len(body) - 1))] = draw(junk)
    request_id = bytes([draw(st.integers(0, 40))]) * 16
    request_ms = NOW_MS + draw(st.sampled_from([0, 0, 0, 0, -700_000, 700_000]))
    time_ms = NOW_MS + draw(st.integers(-1000, 1000))
    version = draw(st.integers(1, newest))
    parts = [kind, version, request_id, request_ms, "operator", "test", body]
    if not packable(parts):
        parts[-1] = []
    return pack(parts), Stamp(1, time_ms)
