"""Keep secrets out of errors and logs by recognizing their form.

Code that handles a secret never quotes it. This module covers the remaining cases: a secret that
a user's exception or command quotes, or that was typed where a path or a name was expected.
"""

from __future__ import annotations

import os
import re
from typing import Final

from .deferred import LazyPattern
from .quoting import shorten

HIDDEN: Final = "(hidden)"
_EXCERPT_CHARACTERS: Final = 8000  # Redacting this many takes at most about 30 ms.

_CREDENTIAL_NAME: Final = (
    r"(?:pass(?:word|wd|phrase)|_pass|(?-i:pwd|Pwd)|(?<=[_;])pwd|secret|token|_auth"
    r"|(?:api|access|account|private|secret)[_-]?key(?:_base)?)"
)
# A value in quotes, which the repr of a command may have escaped.
_QUOTED: Final = r"""(?:(?<=\\['"])(?:(?!\\['"]).)+|(?<=')(?:\\.|[^'\n])+|(?<=")(?:\\.|[^"\n])+)"""
# A value without quotes. A quote ends it only if it closes the surrounding string.
_BARE: Final = r"""(?:[^\s'"]|['"](?![\s,\])}'"]|\Z))+"""
# The end of a rule's first group, and then a value of either kind.
_VALUE: Final = (
    rf"""(?>b?\\?['"](?![,\])])|))(?!\(hidden\))(?:{_QUOTED}|\{{[^{{}}\n]*+\}}(?=;)|{_BARE})"""
)
_MAPPING_ENTRY: Final = rf"""(?i)({_CREDENTIAL_NAME}\\?['"]: ?b?\\?['"]){_QUOTED}"""
_TOOL_WITH_P_OPTION: Final = r"(?:mongo(?:dump|restore|sh)|sshpass|docker\W{1,4}login)\b"
_NEXT_ARGUMENT: Final = r"""(?:['"],)? """  # in a command line, or in the repr of a list

# Each rule has text without which it cannot match, and a pattern whose first group is kept. To take
# linear time, a repetition is bounded, cannot fail, or stops where the next match could start.
# No group is possessive, because early releases of Python 3.11 match those incorrectly.
_RULES: Final = (
    (
        "-----begin",
        r"()-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?)(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)",
    ),
    ("heroctl_", r"()heroctl_[0-9a-f]{16}_[\w-]+"),  # an access token
    ("=", r"()(?<![A-Za-z0-9+])[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=(?![\w+/=])"),  # a cluster key
    # The credentials in a URL. A password may contain "/" and "@", but HOST:PORT/a@b is a path.
    ("@", r"(://)(?:[^\s/:]*+:(?![0-9]+[/,])(?:(?:(?!://)\S)*|\S{0,256})|[^\s/@:]++)(?=@)"),
    # A database has no such paths, so its password may also start with digits or contain spaces.
    (
        "@",
        (
            r"((?:postgres|mysql|mariadb|redis|amqp|mongodb)[\w+]{0,20}://)"
            r"[^\s/:@]*+:(?:[^\s@]{1,128}|(?![0-9 ])[^\n@]{1,64})(?=@)"
        ),
    ),
    # A query parameter, such as api_key or the signature of a presigned URL.
    (
        "=",
        (
            rf"(?i)([?&](?:amp;)?(?:[\w.-]*?(?:{_CREDENTIAL_NAME}|signature|credential|[_-]key)"
            r"""|key|sig|auth|pass|code|jwt)=)(?:b\\?'[^\s&']*+'|[^\s&'"]++)"""
        ),
    ),
    # A connection string, a variable or a keyword argument, but no segment of a path.
    ("=", rf"(?i)((?<![\w./?&-])[\w.-]*?{_CREDENTIAL_NAME}(?:=| = )(?!\.\.\.){_VALUE}"),
    ("_key=", rf"((?<![\w./?&-])[A-Z][A-Z0-9_]*_KEY=(?!\.\.\.){_VALUE}"),
    ("@tcp(", r"((?<![^\s'=])\w++:)\S{1,128}(?=@tcp\()"),  # the form of Go's MySQL driver
    ("password ", rf"(\bPASSWORD \\?'){_QUOTED}"),  # an SQL statement
    ('":', _MAPPING_ENTRY),
    ("':", _MAPPING_ENTRY),
    # HTTP headers.
    (
        "authorization",
        (
            r"""(?i)(authorization(?:['"][:,]|[:=]) ?+(?>b?['"]|)"""
            r"(?:(?:basic|bearer|token|apikey|bot|digest|oauth) |(?=[\w.+/=-]{16}(?!\w*: ))))"
            r"""(?!(?-i:TOKEN\b|[a-z]++[ :]))[^\r\n'"]++"""
        ),
    ),
    ("bearer ", r"(Bearer )[\w.~+/=-]{16,}"),
    ("-key: ", rf"(?i)(\b(?:x-[a-z-]{{1,30}}|api)-key: ){_BARE}"),
    ("-token: ", rf"(?i)(\b(?:x-[a-z-]{{1,30}}|private)-token: ){_BARE}"),
    # The options of commands. In a sentence, a word follows the name of an option.
    ("--", rf"(--[a-z-]{{0,20}}{_CREDENTIAL_NAME}', (?!'-){_VALUE}"),
    ("--", rf"(--[a-z-]{{0,20}}pass(?:word|phrase) (?!-){_VALUE}"),
    # HeroCtl's own --secret takes a name.
    (
        "--",
        rf"(--(?!secret )[a-z-]{{0,20}}{_CREDENTIAL_NAME} (?!(?:[a-z]+|[A-Z]+)\b|[-/]){_VALUE}",
    ),
    ("-p", rf"(\b{_TOOL_WITH_P_OPTION}.{{0,200}}?[ ']-p{_NEXT_ARGUMENT}{_VALUE}"),
    ("pass:", rf"(-pass(?:in|out)?{_NEXT_ARGUMENT}'?pass:){_BARE}"),  # openssl
    ("curl", rf"(\bcurl\b.{{0,200}}?[ '](?:-u|--user){_NEXT_ARGUMENT}{_VALUE}"),
    ("redis-cli", rf"(\bredis-cli\b.{{0,200}}?[ ']-a{_NEXT_ARGUMENT}{_VALUE}"),
    ("-p", rf"(\b(?:mysql|mariadb).{{0,200}}?[ ']-p{_VALUE}"),
    # HTTP clients, URL parsers and libpq quote a credential that has a newline or is not escaped.
    ("header value", r"(header value:? b?'(?:Bearer |(?!Bearer )))[^'\n]+?(?=(?:\\[rn]){0,2}')"),
    ("nonnumeric port", r"((?:nonnumeric port|with base 10): ')[^'\n]+(?=@)"),
    ("port could not", rf"(Port could not be cast to integer value as '){_QUOTED}"),
    ("percent-encoded", rf'(invalid percent-encoded token: "){_QUOTED}'),
    # The webhooks of chat services. Some errors quote only the path.
    ("hooks.slack", r"(hooks\.slack(?:-gov)?\.com/[a-z]+/)[\w/-]++"),
    ("/services/t", r"(/services/)T[A-Z0-9]++/B[A-Z0-9]++/[\w-]++"),
    ("/webhook", r"(/api/webhooks/(?=[0-9]{17})|/webhookb2/)[\w@/-]{17,}"),
    ("/hooks/", r"(/hooks/)(?:[A-Za-z0-9]{17,24}/)?(?=[A-Za-z]*+[0-9])[A-Za-z0-9]{26,}"),
    ("/bot", r"(/bot)[0-9]++:[\w-]++"),
)
_WORD: Final = LazyPattern(
    r"[a-z][a-z0-9_.-]{0,23}|[a-z_]{1,32}|[A-Z_]{1,32}|[a-z]*(?:[A-Z][a-z]+){1,4}"
)
_PATH_START: Final = LazyPattern(r"/[a-z_.-]+(?:/|\Z)|\.{1,2}/|~/")
_FILE_NAME: Final = LazyPattern(r"[a-z0-9._-]{0,31}")
_FILE_EXTENSION: Final = LazyPattern(r"\.(?:[a-z]{2,5}|token|secret|password)\Z")


def redact(text: str) -> str:
    """Replace the recognizable tokens, keys and passwords in `text` with a marker.

    Call it before truncating the text, because a part of a secret may not be recognizable.
    """
    lowered = text.lower()
    for required, pattern in _RULES:
        if required in lowered:
            text = re.sub(pattern, rf"\1{HIDDEN}", text)
    return text


def redact_excerpt(text: str) -> str:
    """Redact text of any length quickly, for a caller that keeps only its start or end.

    The middle of a long text is left out, because a search holds the GIL and would stall Raft.
    """
    return redact(shorten(text, _EXCERPT_CHARACTERS))


def is_plain_word(text: str) -> bool:
    """Return whether `text` looks like a keyword or name rather than a generated secret."""
    return _WORD.fullmatch(text) is not None


def looks_like_path(text: str | os.PathLike[str]) -> bool:
    """Return whether `text` names a file, rather than being the secret that belongs in the file."""
    text = os.fspath(text)
    if "\n" in text or ":/" in text:
        return False
    is_path = _PATH_START.match(text) and _FILE_NAME.fullmatch(text.rpartition("/")[2])
    return bool(is_path or _FILE_EXTENSION.search(text)) or os.path.lexists(text)
