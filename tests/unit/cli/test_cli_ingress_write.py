"""`heroctl ingress write --once`, and its usage errors."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.harness.memory_node import ServedNode


@pytest.mark.process
def test_once_writes_the_file_and_reloads(cli: Any, served: ServedNode, tmp_path: Path) -> None:
    served.node.jobs.put("web", {})
    served.node.ingress.put("shop", host="shop.test", job="web", port=8080)
    file, copy = tmp_path / "routes", tmp_path / "loaded routes"
    options = ["--once", "--https-port", 8443, "--reload", f"cp {file} '{copy}'"]
    done = cli("ingress", "write", "caddy", file, *options)
    assert (done.code, done.out) == (0, f"wrote {file}\n")
    assert "https://shop.test:8443 {" in copy.read_text()


@pytest.mark.parametrize("option", [("--bind", "a;"), ("--http-port", 443), ("--reload", "'")])
def test_invalid_option_writes_nothing(
    cli: Any, served: ServedNode, tmp_path: Path, option: tuple[str, object]
) -> None:
    done = cli("ingress", "write", "nginx", tmp_path / "routes", "--once", *option)
    assert (done.code, option[0] in done.err) == (2, True)
    assert not (tmp_path / "routes").exists()


def test_empty_file_name_is_a_usage_error(cli: Any, served: ServedNode) -> None:
    done = cli("ingress", "write", "nginx", "", "--once")
    assert (done.code, "FILE is empty" in done.err) == (2, True)
