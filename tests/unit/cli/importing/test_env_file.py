"""The values of a .env file equal python-dotenv's, or the import refuses and names the line."""

from __future__ import annotations

import io
import json
import random
import re
from typing import Any

import pytest
from dotenv import dotenv_values

from heroctl_cli.importing.conversion import Conversion, MalformedInput
from heroctl_cli.importing.env_file import convert_env_file

SECRET = "s3cr3tXq9"
NAMES = ("A", "B", "DB_HOST", "low", "a.b")
ORDINARY = (*"ab1 /:@=!%&*(){}-_+,;ü", "a#b", "$2y$10$x", "$word/", "$(x#", SECRET)
UNUSUAL = (
    *"$`#\\\t\u00a0",
    *("${", "${}", "${HOME}", "${A:-x}", "${B-x}", "${A:?x}", "${${A}}", "$$", "$A", "$HOME"),
    *("$(pwd)", r"\$", r"\\", r"\n", r"\t", r"\q", " # note", *(f"${{{name}}}" for name in NAMES)),
)
# These have the shapes of the files that the frameworks generate or document.
STOCK_FILES = {
    "laravel": """\
APP_NAME="My Shop"
APP_KEY=base64:c2hvcA+/c2hvcA==
APP_URL=http://localhost

# DB_HOST=127.0.0.1
REDIS_PASSWORD=null
AWS_BUCKET=
PUSHER_PORT=443
MAIL_FROM_NAME="${APP_NAME}"
VITE_AWS_BUCKET="${AWS_BUCKET}"
VITE_PUSHER_PORT="${PUSHER_PORT}"
""",
    "symfony": """\
# Run "composer dump-env prod" first; `.env.$APP_ENV` overrides this file.
###> shop/bundle ###
APP_SECRET=
TRUSTED_HOSTS='^(localhost|shop\\.test)$'
# DATABASE_URL="mysql://${DB_USER}@db/shop"
DATABASE_URL="postgresql://shop:!Change!@db:5432/shop?serverVersion=17&charset=utf8"
JWT_KEY=%kernel.project_dir%/config/jwt.pem
MAILER_DSN=null://null
###< shop/bundle ###
""",
    "django": """\
DEBUG=on
SECRET_KEY=django-insecure-k$x7(#b^2$(m+_q)z!@0$$w=&*-5$
OLD_KEY='django-insecure-$(ab)#$a'
ALLOWED_HOSTS=.localhost, 127.0.0.1,[::1]
ADMINS=Ann <ann@shop.test>
""",
    "rails": """\
export RAILS_MAX_THREADS=5 # per process
DB_USER = shop
DATABASE_URL="postgres://${DB_USER}@localhost/shop"
PRIVATE_KEY="-----BEGIN KEY-----
c2hvcA==
-----END KEY-----"
""",
    "next.js": """\
HOST=localhost
PORT=3000
NEXT_PUBLIC_URL=http://${HOST}:${PORT}
PRIVATE_KEY="-----BEGIN KEY-----\\nc2hvcA==\\n-----END KEY-----\\n"
ADMIN_HASH=$2b$12$c2hvcA.c2hvcA/x
""",
    "supabase": """\
############
# Secrets: change these
############
ANON_KEY=eyJhIjoxfQ.eyJiIjoyfQ.c2hv-cA_
PGRST_DB_SCHEMAS=public,storage
ADDITIONAL_REDIRECT_URLS=
MAILER_URLPATHS_INVITE="/auth/v1/verify"
STUDIO_DEFAULT_PROJECT=Default Project
""",
}


def convert(text: str) -> dict[str, str]:
    conversion = Conversion("")
    convert_env_file(text, conversion, kind="secret")
    return {document["name"]: document["value"] for document in conversion.documents}


def generate_statements(rng: random.Random, *, is_ordinary: bool) -> list[tuple[str, str, str]]:
    """Return the name, the quote and the text of each assignment of a file."""
    statements: list[tuple[str, str, str]] = []
    for _ in range(rng.randint(1, 6)):
        quote = rng.choice(("", '"', "'"))
        pieces = [*ORDINARY, *(f"/${{{name}}}" for name, _, _ in statements for _ in range(3))]
        pieces += {"": [], '"': ["\n", "'", r"\""], "'": ["\n", '"']}[quote]
        pieces += UNUSUAL if quote == "'" or not is_ordinary else ()
        text = "".join(rng.choices(pieces, k=rng.randint(0, 5)))
        if quote:  # A backslash before a quote would move the end of the value.
            text = re.sub(r'\\+"', r'\\"', text).rstrip("\\")
        statements.append((rng.choice(NAMES), quote, text))
    return statements


@pytest.mark.parametrize("is_ordinary", [True, False])
def test_values_equal_those_of_python_dotenv(is_ordinary: bool) -> None:
    rng = random.Random(1)
    refusals = 0
    for _ in range(1500):
        lines = []
        masked = ""
        literals = {}
        for name, quote, text in generate_statements(rng, is_ordinary=is_ordinary):
            start = rng.choice(("", "export ", "  ")) + name + rng.choice(("=", " = "))
            end = rng.choice(("\n", "\r\n", " # note\n", "\n\n# ${NOTE}\n"))
            lines.append(f"{start}{quote}{text}{quote}{end}")
            if quote == "'":  # python-dotenv gets a stand-in, which it cannot change.
                literals[stand_in := 0xE000 + len(lines)] = text
                text = chr(stand_in)
            masked += f"{start}{quote}{text}{quote}{end}"
        message = ""
        try:
            values = convert("".join(lines))
        except MalformedInput as error:
            message = str(error)
        if message:
            refusals += 1
            assert not is_ordinary and SECRET not in message, lines
            first_bad = next(n for n in range(len(lines)) if is_refused("".join(lines[: n + 1])))
            line = "".join(lines[:first_bad]).count("\n") + 1
            assert message.startswith(f"line {line} "), lines
        else:
            expected = dotenv_values(stream=io.StringIO(masked))
            assert values == {k: str(v).translate(literals) for k, v in expected.items()}, lines
    assert is_ordinary or 300 < refusals < 1200


def is_refused(text: str) -> bool:
    try:
        convert(text)
    except MalformedInput:
        return True
    return False


@pytest.mark.parametrize("framework", STOCK_FILES)
def test_stock_file_is_imported(cli: Any, framework: str) -> None:
    text = STOCK_FILES[framework]
    done = cli("import", "-", "--as", "settings", "-o", "json", stdin=text)
    values = {document["name"]: document["value"] for document in json.loads(done.out)}
    assert values == dotenv_values(stream=io.StringIO(text))


@pytest.mark.parametrize("quote", ["", '"'])
@pytest.mark.parametrize(
    "text",
    ["${LATER}", "${B}", "${HOME}", "${A:-x}", "${A", "$${A}", "$A", "$HOME", r"\$", "`", "$(pwd)"],
)
def test_value_that_depends_on_its_reader_is_refused(cli: Any, text: str, quote: str) -> None:
    value = f"{SECRET}{text}/"
    template = "A=1\n\nB=%s\nLATER=2\n"
    done = cli("import", "-", stdin=template % f"{quote}{value}{quote}")
    assert (done.code, done.out) == (2, "") and SECRET not in done.err
    assert "stdin: line 3 has" in done.err and "in single quotes" in done.err
    assert convert(template % f"'{value}'")["B"] == value


def test_single_quotes_keep_backslashes() -> None:
    share = r"\\files\shop"
    assert convert(f"A='{share}'\nB=${{A}}") == {"A": share, "B": share}


def test_runaway_references_are_refused() -> None:
    with pytest.raises(MalformedInput, match="makes the values too large"):
        convert("A=x\n" + "A=${A}${A}${A}${A}\n" * 15)
