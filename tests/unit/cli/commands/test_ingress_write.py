"""`heroctl ingress write --once`, and its usage errors."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.harness.in_memory.memory_node import ServedNode


@pytest.mark.process
def test_once_writes_the_file_and_reloads(cli: Any, served: ServedNode, tmp_path: Path) -> None:
    served.node.jobs.put("web", {})
    served.node.ingress.put("shop", host="shop.test", job="web", port=8080)
    file = tmp_path / "routes"
    copy = tmp_path / "loaded routes"
    options = ["--once", "--https-port", 8443, "--reload", f"cp {file} '{copy}'"]
    done = cli("ingress", "write", "caddy", file, *options)
    assert (done.code, done.out) == (0, f"wrote {file}\n")
    assert "https://shop.test:8443 {" in copy.read_text()


@pytest.mark.parametrize(
    "option", [("--bind", "a;"), ("--http-port", 443), ("--reload", "'"), ("--name", "")]
)
def test_invalid_option_writes_nothing(
    cli: Any, served: ServedNode, tmp_path: Path, option: tuple[str, object]
) -> None:
    done = cli("ingress", "write", "nginx", tmp_path / "routes", "--once", *option)
    assert (done.code, option[0] in done.err) == (2, True)
    assert not (tmp_path / "routes").exists()


@pytest.mark.process
def test_once_fails_if_a_route_is_rejected(cli: Any, served: ServedNode, tmp_path: Path) -> None:
    served.node.jobs.put("web", {})
    served.node.ingress.put("shop", host="shop.test", job="web", port=8080)
    file = tmp_path / "routes"
    reload = f"sh -c '! grep shop.test {file}'"
    done = cli("ingress", "write", "caddy", file, "--once", "--reload", reload)
    assert (done.code, "all routes except shop" in done.err) == (1, True)
    assert "shop.test" not in file.read_text()


def test_forget_deletes_the_record(cli: Any, served: ServedNode) -> None:
    served.node.settings.put("heroctl/proxies/edge", {})
    assert cli("ingress", "forget", "edge").out == "forgot proxy edge\n"
    assert served.node.settings.list() == [] and cli("ingress", "forget", "edge").code != 0


def test_empty_file_name_is_a_usage_error(cli: Any, served: ServedNode) -> None:
    done = cli("ingress", "write", "nginx", "", "--once")
    assert (done.code, "FILE is empty" in done.err) == (2, True)
