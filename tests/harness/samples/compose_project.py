"""A Compose project that uses every form of variable, and the job that it must become."""

from __future__ import annotations

from pathlib import Path

ENVIRONMENT = {"SHOP_OVERRIDDEN": "environment"}
_ENV_FILE = r"""
SHOP_TAG=7
SHOP_EMPTY=
SHOP_OVERRIDDEN=file
SHOP_SINGLE='a$SHOP_TAG\\b'
SHOP_DOUBLE="x$SHOP_TAG\$y ${SHOP_NONE:-d}\t\\ \q"
export SHOP_BARE=u${SHOP_OVERRIDDEN}$$z # a comment
"""
_COMPOSE_FILE = """
services:
  web:
    image: "ghcr.io/shop/web:${SHOP_TAG:-1}"
    command: run ${SHOP_NONE:-a b} "$$x" $ 5$ $1 "a && \\"b\\"" '\\.;' \\;
    ports: ["${SHOP_NONE:-8080}:80"]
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
    (file := directory / "compose.yaml").write_text(_COMPOSE_FILE)
    return file
