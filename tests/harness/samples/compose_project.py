"""A Compose project that uses every form of variable, and the job that it must become."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from heroctl_core.config.documents import parse_values, read_text_file

ENVIRONMENT = {"SHOP_OVERRIDDEN": "environment"}
_ENV_FILE = r"""
SHOP_TAG=7
SHOP_EMPTY=
SHOP_OVERRIDDEN=file
SHOP_SINGLE='a$SHOP_TAG\\b'
SHOP_DOUBLE="x$SHOP_TAG\$y ${SHOP_NONE:-d}\t\\ \q"
export SHOP_BARE=u${SHOP_OVERRIDDEN}$$z # a comment
"""
_SERVICE_ENV_FILES = {
    "first.env": "FIRST=1\nLATER=1\nDEFAULTS=overridden\nSHOP_OVERRIDDEN\nSHOP_NONE\n",
    "second.env": "LATER=2\nSHOP_EMPTY=own\nBOTH=$FIRST|$LATER|$SHOP_EMPTY|$SHOP_TAG\nRAW='$a'\n",
}
_COMPOSE_FILE = """
services:
  web:
    image: "ghcr.io/shop/web:${SHOP_TAG:-1}"
    command: run ${SHOP_NONE:-a b} "$$x" $ 5$ $1 "a && \\"b\\"" '\\.;' \\;
    ports: ["${SHOP_NONE:-8080}:80"]
    env_file: [first.env, {path: second.env}, {path: missing.env, required: false}]
    environment:
      DEFAULTS: ${SHOP_EMPTY:-d}|${SHOP_EMPTY-d}|${SHOP_NONE-d}|${SHOP_TAG-d}
      OTHERS: ${SHOP_TAG:+r}|${SHOP_EMPTY:+r}|${SHOP_EMPTY+r}|${SHOP_NONE+r}|${SHOP_EMPTY?e}
      NESTED: ${SHOP_NONE:-${SHOP_TAG}x}|${SHOP_TAG:-${SHOP_NONE:?e}}|${SHOP_NONE:-$$x}
      BRACES: '${SHOP_NONE:-a}}|${SHOP_NONE:-{"a": {"b": 1}}}|${SHOP_NONE:-a{b}'
      SHOP_TAG:
      FROM_FILE: $SHOP_SINGLE|$SHOP_DOUBLE|$SHOP_BARE|$SHOP_OVERRIDDEN
"""
SPEC = {
    "image": "ghcr.io/shop/web:7",
    "command": ["run", "a", "b", "$x", "$", "5$", "$1", 'a && "b"', "\\.;", ";"],
    "host_ports": {"port_8080": 8080},
    "env": {
        "FIRST": "1",
        "LATER": "2",
        "SHOP_OVERRIDDEN": "environment",
        "SHOP_EMPTY": "own",
        "BOTH": "1|2||7",
        "RAW": "$a",
        "DEFAULTS": "d||d|7",
        "OTHERS": "r||r||",
        "NESTED": "7x|7|$x",
        "BRACES": 'a}|{"a": {"b": 1}}|a{b',
        "SHOP_TAG": "7",
        "FROM_FILE": "a$SHOP_TAG\\\\b|x7$y d\t\\ \\q|uenvironment$z|environment",
    },
}


def write(directory: Path) -> Path:
    """Write the project's files, and return the Compose file."""
    (directory / ".env").write_text(_ENV_FILE)
    for name, text in _SERVICE_ENV_FILES.items():
        (directory / name).write_text(text)
    (file := directory / "compose.yaml").write_text(_COMPOSE_FILE)
    return file


def read_spec(imported: Path) -> dict[str, Any]:
    """Return the keys of SPEC from the output of `import --to`, with the secrets among `env`."""
    documents: list[Any] = list(parse_values(read_text_file(imported), name=imported.name))
    *secrets, job = documents
    values = {secret["name"]: secret["value"] for secret in secrets}
    spec = job["spec"]
    spec["env"] |= {variable: values[name] for variable, name in spec.get("secrets", {}).items()}
    return {key: spec[key] for key in SPEC}
