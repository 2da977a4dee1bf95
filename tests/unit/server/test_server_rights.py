"""docs/how-to/access-control.md against a running server: which right a call needs, and what its
examples say."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from test_server_api import WEB, raw

from heroctl_cli.main import run
from heroctl_core.catalogue.access_control.authorization import Rule
from heroctl_core.config.model import Limits
from heroctl_core.server.routes import ROUTES
from heroctl_core.state.permissions import ACTIONS, RESOURCES
from tests.harness.memory_node import ServedNode, serve

PAGE = (Path(__file__).parents[3] / "docs/how-to/access-control.md").read_text("utf-8")
CALLS = re.findall(r"^\| `(GET|PUT|POST|DELETE) (/\S*)` \| (.+) \|$", PAGE, re.MULTILINE)
# The rows about KIND stand for each of these, with its resource.
KINDS = {"jobs": "job", "secrets": "secret", "settings": "setting"}
KINDS |= {"ingress": "ingress", "nodes": "node"} | {
    f"acl/{kind}": "acl" for kind in ("policies", "roles", "tokens")
}
TABLE = [
    (method, path.replace("KIND", kind), right.replace("on it", f"on `{resource}`"))
    for method, path, right in CALLS
    for kind, resource in (KINDS.items() if "KIND" in path else [("", "")])
]
RIGHT = re.compile(r"`(\w+)` on `(\w+)`")
EVERYTHING = Rule("*", "*", ("*",))

# What a call needs so that nothing but the right can be wrong with it.
BODIES: dict[str, Any] = {
    "/v1/jobs/NAME": WEB,
    "/v1/job-status/NAME": {"status": {}},
    "/v1/node-heartbeat/NAME": {"ttl_s": 30},
    "/v1/secrets/NAME": {"value": "x"},
    "/v1/settings/NAME": {"value": None},
    "/v1/ingress/NAME": {"host": "x.example.org", "job": "web", "port": 80},
    "/v1/nodes/NAME": {"address": "10.0.0.1"},
    "/v1/acl/policies/NAME": {"rules": []},
    "/v1/acl/roles/NAME": {"policies": []},
    "/v1/acl/tokens/NAME": {"policies": []},
    "/v1/backup/retention/NAME": {"delete": []},
    "/v1/locks/NAME": {"lease": "00" * 16, "holder": "web-1", "ttl_s": 15},
    "/v1/lock-renewals": {"leases": {"00" * 16: "x"}},
    "/v1/task-pause/NAME": {"paused": True},
    "/v1/task-claim/NAME": {
        "cron": "0 3 * * *",
        "zone": "UTC",
        "on_lost": "leave",
        "runner": "x",
        "fence": 1,
    },
    "/v1/task-end/NAME": {"due_ms": 1, "attempt": 1, "fence": 1, "state": "done"},
    "/v1/extensions/NAME": {"payload": ""},
    "/v1/metrics": {"series": "x", "samples": []},
    "/v1/backup/key-copies": {"key_id": "x"},
    "/v1/alerts/acknowledge": {"name": "x"},
    "/v1/transaction": {"operations": [{"action": "delete", "kind": "job", "name": "x"}]},
}
QUERIES = {"/v1/acl/can": "?token=x&action=read&resource=job&name=x"}
QUERIES["/v1/acl/who"] = "?action=read&resource=job&name=x"
QUERIES["/v1/lock-leases/NAME"] = f"?lease={'00' * 16}"


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """One node for the whole page, with an administrator."""
    with serve(tmp_path_factory.mktemp("rights"), limit=Limits()) as node:
        node.node.acl.bootstrap()
        yield node


@pytest.fixture(scope="module")
def token(served: ServedNode) -> str:
    """May do what the policy `rights` says."""
    served.node.acl.put_policy("rights", [])
    return str(served.node.acl.put_token("rights", ["rights"]).text)


def ask(served: ServedNode, token: str | None, method: str, path: str) -> int:
    """The status of a call that is right in everything but, perhaps, who calls."""
    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    body = None
    if method in ("PUT", "POST"):
        headers["Content_Type"] = "application/json"
        body = json.dumps(BODIES.get(path, {})).encode()
    return raw(served, method, path.replace("NAME", "x") + QUERIES.get(path, ""), body, **headers)[
        0
    ]


def test_every_route_is_in_the_table() -> None:
    """Once; and nothing else is."""
    routes = [(r.method, re.sub(r"\{[^}]*\}", "NAME", r.path)) for r in ROUTES]
    assert sorted((method, path) for method, path, _ in TABLE) == sorted(routes)


def test_every_word_of_a_rule_is_on_the_page() -> None:
    """Each resource in the first column, each action behind some."""
    rows = re.findall(r"^\| (`\w+`(?: `\w+`)*) \| (.+) \|$", PAGE, re.MULTILINE)
    words = [set(re.findall(r"`(\w+)`", " ".join(column))) for column in zip(*rows, strict=True)]
    assert words[0] == RESOURCES - {"*"}
    assert words[1] >= ACTIONS - {"*"}


@pytest.mark.parametrize(("method", "path", "right"), TABLE)
def test_a_call_needs_the_right_in_the_table(
    served: ServedNode, token: str, method: str, path: str, right: str
) -> None:
    """Exactly that one: all others together do not help, and with it no other is needed."""

    def is_denied(*rules: Rule) -> bool:
        served.node.acl.put_policy("rights", rules)
        return ask(served, token, method, path) == 403

    assert ask(served, None, method, path) == (200 if right == "none" else 401)
    if found := RIGHT.fullmatch(right):
        action, resource = found.groups()
        others = Rule(resource, "*", ("list", "read") if action == "list" else (action,), "deny")
        assert is_denied(EVERYTHING, others)
        assert not is_denied(Rule(resource, "*", (action,)))
    elif right == "the machine's operator":
        assert is_denied(EVERYTHING)
    else:
        assert is_denied() is (right not in ("none", "any token"))


def test_the_examples_are_decided_as_the_page_says(
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> None:
    """Its documents are written, and each `acl can` is asked."""
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(served.socket.parent))
    for documents in re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL):
        (tmp_path / "acl.yaml").write_text(documents)
        assert run(["apply", "-f", str(tmp_path / "acl.yaml"), "--yes"]) == 0
    capfd.readouterr()
    asked = re.findall(r"^\$ heroctl (acl can .+)\n(.+)$", PAGE, re.MULTILINE)
    assert len(asked) > 5
    for words, answer in asked:
        run(shlex.split(words))
        assert capfd.readouterr().out == f"{answer}\n", words
