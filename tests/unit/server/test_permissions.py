"""The manual's permissions and access control examples match a running server."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core.config.model import Limits
from heroctl_core.server.routes import ROUTES
from heroctl_core.services.access_control.authorization import Rule
from heroctl_core.state.permissions import ACTIONS, RESOURCES
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.paths import ROOT
from tests.harness.raw_http import send_raw
from tests.harness.samples.route_requests import BODIES, EVERYTHING, QUERIES

PAGE = (ROOT / "docs/reference/permissions.md").read_text("utf-8")
GUIDE = (ROOT / "docs/how-to/access-control.md").read_text("utf-8")
API_PAGE = (ROOT / "docs/reference/api.md").read_text("utf-8")
ROWS = re.findall(r"^\| `(GET|PUT|POST|DELETE) (/\S*)` \| (.+?) \|", API_PAGE, re.MULTILINE)
TABLE = [(method, re.sub(r"\{\w+\}", "NAME", path), needed) for method, path, needed in ROWS]
PERMISSION_PATTERN = re.compile(r"`(\w+)` on `(\w+)`")


@pytest.fixture
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """Serve one node with an administrator."""
    with serve(tmp_path_factory.mktemp("rights"), limit=Limits()) as node:
        node.node.acl.bootstrap()
        yield node


@pytest.fixture
def token(served: ServedNode) -> str:
    """Return a token that has only the policy named `rights`."""
    served.node.acl.put_policy("rights", [])
    return str(served.node.acl.put_token("rights", ["rights"]).text)


def call_route(served: ServedNode, token: str | None, method: str, path: str) -> int:
    """Send a valid request with the given token and return its HTTP status."""
    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    body = None
    if method in ("PUT", "POST"):
        headers["Content_Type"] = "application/json"
        body = json.dumps(BODIES.get(path, {})).encode()
    return send_raw(
        served, method, path.replace("NAME", "x") + QUERIES.get(path, ""), body, **headers
    )[0]


def test_permission_table_lists_every_route_once() -> None:
    routes = [(r.method, re.sub(r"\{[^}]*\}", "NAME", r.path)) for r in ROUTES]
    assert sorted((method, path) for method, path, _ in TABLE) == sorted(routes)


def test_every_resource_and_action_is_documented() -> None:
    rows = re.findall(r"^\| (`\w+`(?: `\w+`)*) \| (.+) \|$", PAGE, re.MULTILINE)
    terms = [set(re.findall(r"`(\w+)`", " ".join(column))) for column in zip(*rows, strict=True)]
    assert terms[0] == RESOURCES - {"*"}
    assert terms[1] >= ACTIONS - {"*"}


def test_every_documented_or_checked_permission_can_be_allowed_and_denied(
    served: ServedNode,
) -> None:
    rows = re.findall(r"^\| (`\w+`(?: `\w+`)*) \| .+ \| (.+) \|$", PAGE, re.MULTILINE)
    documented = {
        (action, resource)
        for resources, actions in rows
        for resource in re.findall(r"`(\w+)`", resources)
        for action in re.findall(r"`(\w+)`(?! on a node)", actions)
    }
    source = "".join(path.read_text("utf-8") for path in ROOT.glob("heroctl_core/**/*.py"))
    checked = re.findall(r'(?:\(|actor, )"(\w+)",\s+"(\w+)"[,)]', source)
    pairs = {*documented, *checked, *PERMISSION_PATTERN.findall(API_PAGE)}
    permissions = {pair for pair in pairs if pair[0] in ACTIONS and pair[1] in RESOURCES}
    assert permissions > {("status", "ingress"), ("run", "node"), ("read", "snapshot")}
    for action, resource in sorted(permissions):
        rules = [Rule(resource, "*", (action,)), Rule(resource, "*", (action,), "deny")]
        served.node.acl.put_policy("rights", rules)


@pytest.mark.parametrize(("method", "path", "permission"), TABLE)
def test_route_requires_exactly_the_documented_permission(
    served: ServedNode, token: str, method: str, path: str, permission: str
) -> None:

    def is_denied(*rules: Rule) -> bool:
        served.node.acl.put_policy("rights", rules)
        return call_route(served, token, method, path) == 403

    assert call_route(served, None, method, path) == (200 if permission == "none" else 401)
    if match := PERMISSION_PATTERN.fullmatch(permission):
        action, resource = match.groups()
        others = Rule(resource, "*", ("list", "read") if action == "list" else (action,), "deny")
        assert is_denied(EVERYTHING, others)
        assert not is_denied(Rule(resource, "*", (action,)))
    elif permission == "the machine's operator":
        assert is_denied(EVERYTHING)
    else:
        assert is_denied() is (permission not in ("none", "any token"))


@pytest.mark.slow
def test_documented_acl_examples_give_the_documented_output(
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> None:
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(served.socket.parent))
    for documents in re.findall(r"```yaml\n(.*?)```", GUIDE, re.DOTALL):
        (tmp_path / "acl.yaml").write_text(documents)
        assert run(["apply", "-f", str(tmp_path / "acl.yaml"), "--yes"]) == 0
    capfd.readouterr()
    examples = re.findall(r"^\$ heroctl (acl can .+)\n(.+)$", GUIDE, re.MULTILINE)
    assert len(examples) > 5
    for command, answer in examples:
        run(shlex.split(command))
        assert capfd.readouterr().out == f"{answer}\n", command
