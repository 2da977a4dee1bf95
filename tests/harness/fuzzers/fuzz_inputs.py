"""Generate what a client can send: nearly valid input with a few faults in it."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from random import Random
from typing import Any, AnyStr, Final
from urllib.parse import quote

from hypothesis import strategies as st

from heroctl_core import limits
from heroctl_core.config.yaml_text import dump
from heroctl_core.responses.restores import FILE_KEY_HEADER, KEY_HEADER
from heroctl_core.server.route import Route
from heroctl_core.server.routes import ROUTES

from ..samples.api_examples import LEASE, NAME, example_body, replace_at, walk

_ODD_TEXTS: Final = (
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
_SYNTAX: Final[tuple[str, ...]] = (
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

_CRON_WORDS: Final = ("0", "1", "5", "7", "29", "31", "59", "60", "l", "w", "mon", "feb", *"*/-,#?")
_WITH_BODY: Final = tuple(route for route in ROUTES if route.body)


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


@dataclass(frozen=True, slots=True)
class Generator:
    """Builds inputs from valid examples, the odd values above, and values that Hypothesis drew.

    Hypothesis takes far longer to draw an example than a parser takes to read it, so each drawn
    generator is used for many inputs.
    """

    random: Random
    texts: list[str]
    values: list[Any]

    def text(self) -> str:
        """Return a text that is likely to be a special case somewhere."""
        return self.random.choice(self.texts if self.random.random() < 0.2 else _ODD_TEXTS)

    def value(self, like: object = None) -> Any:
        """Return a JSON value, usually of the same type as `like`."""
        choice = self.random.choice
        kind = type(like) if self.random.random() < 0.8 else None
        if kind is str:
            return self.text()
        if kind in (int, float):
            return choice(_ODD_NUMBERS)
        if kind is dict and isinstance(like, dict):
            return {**like, self.text(): self.value()}
        depth = choice([1, 31, 32, 33, 600])
        nested = json.loads("[" * depth + "]" * depth)
        return choice([choice(self.values), choice(_ODD_NUMBERS), self.text(), nested, None, True])

    def join(self, *words: str, separator: str = "", most: int = 8) -> str:
        """Return some of the words in a row, now and then with an odd text among them."""
        random = self.random
        return separator.join(
            random.choice(words) if random.random() < 0.9 else self.text()
            for _ in range(random.randint(1, most))
        )

    def damage(self, data: AnyStr, parts: Sequence[AnyStr]) -> AnyStr:
        """Insert up to three of `parts` into the data, and cut other parts out."""
        random = self.random
        for _ in range(random.randint(0, 3)):
            start = random.randint(0, len(data))
            end = start + random.choice([0, 0, 0, 1, 1, 3, 20, len(data)])
            inserted = random.choice(parts) if random.random() < 0.9 else data[:0]
            data = data[:start] + inserted + data[end:]
        return data

    def body(self, route: Route) -> Any:
        """Return the example body of a route with up to two values replaced."""
        body = example_body(route)
        for _ in range(self.random.choice([0, 1, 1, 1, 2])):
            path, old = self.random.choice(list(islice(walk(body), 50)))
            body = replace_at(body, path, self.value(old))
        return body

    def request(self) -> Request:
        """Return a request to any route, mostly for a seeded object."""
        random = self.random
        route = random.choice(random.choice([_WITH_BODY, ROUTES]))
        name = NAME if random.random() < 0.8 else self.text()
        target = re.sub(r"\{.*\}", lambda _: _quote(name), route.path)
        if keys := list(route.query):
            chosen = random.sample(keys, random.randint(0, min(2, len(keys))))
            target += "?" + "&".join(f"{key}={_quote(self.text())}" for key in chosen)
        body = json.dumps(self.body(route)).encode() if route.takes_body else b""
        return Request(route.method, target, {}, body)

    def byte_stream(self, token: str) -> bytes:
        """Return one or two pipelined requests with odd headers or damaged framing."""
        random = self.random
        data = b""
        for _ in range(random.randint(1, 2)):
            request = self.request()
            for name in random.sample(_HEADER_NAMES, random.randint(0, 2)):
                request.headers[name] = random.choice([random.choice(_HEADER_VALUES), self.text()])
            data += request.encode(token, is_chunked=random.random() < 0.3)
        return self.damage(data, _HTTP_SYNTAX) if random.random() < 0.6 else data

    def json_text(self) -> str:
        """Return a request body with damaged syntax."""
        body = self.body(self.random.choice(_WITH_BODY))
        return self.damage(json.dumps(body) + "\n", _SYNTAX)

    def documents(self) -> str:
        """Return one or two YAML or JSON documents with damaged syntax."""
        random = self.random
        texts = [
            dump(example_body(random.choice(_WITH_BODY)))
            if random.random() < 0.7
            else self.json_text()
            for _ in range(random.randint(1, 2))
        ]
        return self.damage("---\n".join(texts), _SYNTAX)

    def encoded_text(self) -> bytes:
        """Return text in one of the supported encodings, with damaged bytes."""
        encoding = self.random.choice(["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
        return self.damage(self.text().encode(encoding, "surrogatepass"), (b"\0", b"\xff", b"\xd8"))

    def selector(self) -> str:
        """Return something like a label selector."""
        return self.join("team", "shop", " in ", " notin ", *"=!(), '\"")

    def glob(self) -> str:
        """Return something like the name pattern of a policy rule."""
        return self.join("shop", *"*?[]!-^\\&~|az")[: limits.NAME_BYTES]

    def schedule(self) -> tuple[str, str]:
        """Return something like a cron line, and something like a time zone."""
        fields = ["*"] * 5
        for index in self.random.sample(range(5), self.random.randint(0, 2)):
            fields[index] = self.join(*_CRON_WORDS, most=4)
        zone = self.join(
            "Europe",
            "Lisbon",
            "UTC",
            "tzdata.zi",
            "tests/harness/__init__.py",
            separator="/",
            most=3,
        )
        return " ".join(fields), self.random.choice(["UTC", "Europe/Lisbon", zone])


_texts: Final = st.text(max_size=12)
_json_values: Final = st.recursive(
    _texts | st.integers() | st.floats() | st.booleans() | st.none(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_texts, inner, max_size=3),
    max_leaves=6,
)
generators: Final = st.builds(
    Generator,
    st.randoms(use_true_random=True),
    st.lists(_texts, min_size=1, max_size=5),
    st.lists(_json_values, min_size=1, max_size=3),
)
