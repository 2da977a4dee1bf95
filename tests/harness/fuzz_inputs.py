"""Hypothesis strategies for what a client can send: nearly valid input with a few faults in it."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from hypothesis import strategies as st

from heroctl_core import limits
from heroctl_core.config.yaml_text import dump
from heroctl_core.recovery.port import FILE_KEY_HEADER, KEY_HEADER
from heroctl_core.server.route import Route
from heroctl_core.server.routes import ROUTES

from .api_examples import LEASE, NAME, example_body, replace_at, walk

ODD_TEXTS: Final = (
    *("", " ", "0", "1", "-1", "true", "null", "*", "[", "[z-a]", "..", "a/b", "a//b", "%", "\\"),
    *("\0", "\n", "\x7f", "\xb2", "\u0663", "\u202e", "\ud800", "\U0001f600", "e\u0301"),
    *("{}", "%s", "1.0", "1.9"),
    *("9" * 19, "9" * 5000, "0" * 5000 + "1", "x" * 254, "x" * 2000, "a/" * 400 + "b"),
    *("0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59-23:59", "1969-12-31T23:59:59Z", "999999d"),
    *("team=shop", "team in (a, b)", "jobs/", "stale", "UTC", "* * * * *", NAME, "base", LEASE),
)  # fmt: skip
_ODD_NUMBERS: Final = (
    *(0, -1, 1, 2**31, 2**53, 2**63 - 1, 2**63, 2**64, -(2**63), -(2**63) - 1, 10**400),
    *(253_402_300_799_999, 253_402_300_800_000, 0.0, -0.0, 0.5, 5e-324, 1e18, 1e308, -1e308),
)
_SYNTAX: Final = (
    *'{}[]:,"\'\\#&*!|>%@`?-=~<\n\r\t \0\x85\u2028\ufeff',
    *("\r\n", "---\n", "...\n", "- ", ": ", "? ", "${A}", "//"),
    *("&a ", "*a", "<<: ", "!!binary ", "!!set ", "!x ", "|\n", "%YAML 1.1\n", "%TAG ! x\n"),
    *("\\u", "\\ud800", "\\U00110000", "\\UFFFFFFFF", "\\x", "NaN", "-Infinity", "1e999", ".inf"),
    *("0x", "0o7", "1_0", "1:2", "2026-13-45", "9" * 5000, "[" * 40, "[" * 600, '{"a":' * 600),
)  # fmt: skip
_HEADER_NAMES: Final = (
    *(
        "Authorization",
        "Connection",
        "Content-Encoding",
        "Content-Length",
        "Content-Type",
        "Expect",
    ),
    *("Idempotency-Key", "If-Match", "If-None-Match", "Last-Event-ID", "Transfer-Encoding"),
    *("Expect", "Upgrade", "X-Request-Id", FILE_KEY_HEADER, KEY_HEADER),
)
_HEADER_VALUES: Final = (
    *("chunked", "gzip, chunked", "100-continue", "upgrade", "close", "h2c", '"1"', '"' + "9" * 19),
    *("Bearer ", "Bearer heroctl_a_" + "A" * 43, "application/json; charset=utf-16"),
    "1.1." + "a" * 16,
)  # fmt: skip
_HTTP_SYNTAX: Final = (
    *(b"\r\n", b"\n", b"\r\n\r\n", b" ", b"\t", b":", b"\0", b"\xff", b"%", b"%ff", b"?", b"&"),
    *(b"#", b"f" * 17),
    *(b"http://[", b"http://a:99999", b"HTTP/1.0", b"HTTP/2.0", b"CONNECT ", b"0\r\n\r\n"),
)  # fmt: skip

texts: Final = st.sampled_from(ODD_TEXTS) | st.text(max_size=12)
_numbers: Final = st.sampled_from(_ODD_NUMBERS) | st.integers() | st.floats()
_scalars: Final = texts | _numbers | st.booleans() | st.none()
_nested: Final = st.sampled_from([31, 32, 33, 200]).map(lambda n: json.loads("[" * n + "]" * n))
json_values: Final = _nested | st.recursive(
    _scalars,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3),
    max_leaves=6,
)


@st.composite
def damaged(draw: st.DrawFn, originals: st.SearchStrategy[Any], parts: tuple[Any, ...]) -> Any:
    """Draw text or bytes, then insert some of `parts` into it and cut other parts out."""
    data = draw(originals)
    for _ in range(draw(st.integers(0, 3))):
        start = draw(st.integers(0, len(data)))
        end = start + draw(st.sampled_from([0, 0, 1, 3, 20, len(data)]))
        data = data[:start] + draw(st.sampled_from([data[:0], *parts])) + data[end:]
    return data


@st.composite
def _bodies(draw: st.DrawFn, route: Route) -> Any:
    """Draw the example of a route with up to two values replaced, mostly by the same type."""
    body = example_body(route)
    for _ in range(draw(st.integers(0, 2))):
        path, old = draw(st.sampled_from(list(walk(body))[:50][::-1]))
        similar = {str: texts, int: _numbers, float: _numbers}.get(type(old), json_values)
        if type(old) is dict:
            similar = st.dictionaries(texts, _scalars, min_size=1, max_size=1).map(old.__or__)
        body = replace_at(body, path, draw(draw(st.sampled_from([similar, similar, json_values]))))
    return body


@dataclass(frozen=True, slots=True)
class Request:
    """A well-formed HTTP request, whose content may make no sense."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes

    def encode(self, token: str, *, is_chunked: bool = False) -> bytes:
        """Return the request as bytes. Its own headers replace the default ones."""
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        body = self.body
        if is_chunked:
            headers["Transfer-Encoding"] = "chunked"
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        else:
            headers["Content-Length"] = str(len(body))
        lines = "".join(f"{name}: {value}\r\n" for name, value in (headers | self.headers).items())
        head = f"{self.method} {self.target} HTTP/1.1\r\n{lines}\r\n"
        return head.encode(errors="surrogatepass") + body


def _quote(text: str) -> str:
    return quote(text, safe="", errors="surrogatepass")


@st.composite
def requests(draw: st.DrawFn, *, odd_headers: bool) -> Request:
    """Draw a request to any route, mostly for a seeded object."""
    route = draw(
        st.sampled_from([route for route in ROUTES if route.body]) | st.sampled_from(ROUTES)
    )
    name = NAME if draw(st.integers(0, 3)) < 3 else draw(texts)
    target = re.sub(r"\{.*\}", lambda _: _quote(name), route.path)
    if route.query:
        query = draw(st.dictionaries(st.sampled_from(route.query.split()), texts, max_size=3))
        target += "?" + "&".join(f"{key}={_quote(value)}" for key, value in query.items())
    headers = {}
    if odd_headers:
        values = st.sampled_from(_HEADER_VALUES) | texts
        headers = draw(st.dictionaries(st.sampled_from(_HEADER_NAMES), values, max_size=2))
    body = json.dumps(draw(_bodies(route))).encode() if route.takes_body else b""
    return Request(route.method, target, headers, body)


def byte_streams(token: str) -> st.SearchStrategy[bytes]:
    """Draw one or two pipelined requests with odd headers and damaged framing."""
    encoded = st.builds(
        lambda request, is_chunked: request.encode(token, is_chunked=is_chunked),
        requests(odd_headers=True),
        st.booleans(),
    )
    return damaged(st.lists(encoded, min_size=1, max_size=2).map(b"".join), _HTTP_SYNTAX)


_examples: Final = st.sampled_from([route for route in ROUTES if route.body]).map(example_body)
json_texts: Final = damaged(
    st.builds(json.dumps, _examples | json_values, indent=st.sampled_from([None, 1])), _SYNTAX
)
yaml_texts: Final = damaged(
    st.lists(_examples.map(dump) | json_texts, min_size=1, max_size=2).map("---\n".join), _SYNTAX
)


def _joined(*words: str, separator: str = "", count: int = 8) -> st.SearchStrategy[str]:
    return st.lists(st.sampled_from(words) | texts, max_size=count).map(separator.join)


selectors: Final = _joined("team", "shop", " in ", " notin ", *"=!(), '\"")
globs: Final = _joined("shop", *"*?[]!-^\\&~|").map(lambda text: text[: limits.NAME_BYTES])
_cron_fields: Final = st.just("*") | _joined(
    *("0", "1", "5", "7", "29", "31", "59", "60", "l", "w", "mon", "feb", *"*/-,#?"), count=4
)
cron_lines: Final = st.lists(_cron_fields, min_size=5, max_size=5).map(" ".join)
zones: Final = _joined(
    "Europe", "Lisbon", "UTC", "tzdata.zi", "__init__.py", separator="/", count=3
)
