"""Tests for putting, getting, listing and deleting resources through the CLI."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.config.documents import parse_values
from tests.harness.in_memory.memory_node import ServedNode

JOB = "name: web\nlabels: {team: shop}\nspec: {image: web:2, replicas: 3}\n"
DOCUMENTS = {
    "job": JOB,
    "secret": "name: db\nvalue: hunter2\nmetadata: {owner: x}\n",
    "setting": "name: shop/limits\nvalue: {rate: 3, host: null}\n",
    "node": "name: n1\naddress: 10.20.0.11\nresources: {cpu: 16}\n",
    "ingress": "name: shop\nhost: shop.example.org\npath: /\njob: web\nport: 8080\ntls: true\n",
    "acl policy": "name: ops\nrules: [{resource: job, name: '*', actions: [read], effect: deny}]\n",
    "acl token": "name: ci\npolicies: [ops]\nexpires: 2127-01-01T00:00:00Z\n",
}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("job list", "no jobs yet; to create some, run: heroctl job put -f FILE"),
        ("job list --selector team=shop", "no matching jobs"),
        ("acl role list", "no roles yet; to create some, run: heroctl acl role put -f FILE"),
        ("metrics list", "no metric series yet; to create some, run: heroctl metrics put -f FILE"),
        (
            "snapshot list",
            "no backups yet; to create one, set backup.enabled and run: heroctl backup run",
        ),
        (
            "backup test --history",
            "no restore tests yet; to start one, run: heroctl backup test --run",
        ),
    ],
)
def test_empty_list_prints_a_hint_on_stderr(
    cli: Callable[..., Any], served: ServedNode, words: str, expected: str
) -> None:
    done = cli(*words.split())
    assert (done.code, done.out, done.err) == (0, "", f"{expected}\n")
    done = cli(*words.split(), "-o", "json")
    assert (done.code, done.out, done.err) == (0, "[]\n", "")


@pytest.mark.parametrize("noun", DOCUMENTS)
def test_resource_round_trips_through_put_get_list_and_delete(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path], noun: str
) -> None:
    cli("job", "put", "-f", write("web.yaml", JOB))
    cli("acl", "policy", "put", "-f", write("ops.yaml", DOCUMENTS["acl policy"]))
    words = noun.split()
    put = cli(*words, "put", "-f", write("d.yaml", DOCUMENTS[noun]))
    assert put.code == 0, put.err
    (given,) = parse_values(DOCUMENTS[noun], name="d")
    name = given["name"]
    got = cli(*words, "get", name)
    (shown,) = parse_values(got.out, name="got")
    assert {key: shown[key] for key in given} == given
    again = cli(*words, "put", "-f", "-", stdin=got.out)
    assert again.code == 0, again.err
    listed = cli(*words, "list")
    assert listed.out.startswith("NAME") and re.search(rf"^{name} ", listed.out, re.M)
    rows = json.loads(cli(*words, "list", "-o", "json").out)
    assert name in [row["name"] for row in rows]
    for dependent in (
        ["ingress", "delete", "shop", "--yes"],
        ["acl", "token", "delete", "ci", "--yes"],
    ):
        if words != dependent[:-3]:
            cli(*dependent)
    refused = cli(*words, "delete", name)
    assert refused.code == 2 and "--yes" in refused.err
    assert cli(*words, "delete", name, "--yes").code == 0
    missing = cli(*words, "get", name)
    assert (missing.code, missing.out) == (6, "")


def test_secret_value_is_piped_byte_for_byte(cli: Callable[..., Any], served: ServedNode) -> None:
    served.node.secrets.put("db", "hunter2 \u00e9\n")
    assert cli("secret", "get", "db", "--value").out == "hunter2 \u00e9\n"
    served.node.secrets.put("db", b"\0\x01")
    assert cli("secret", "get", "db", "--value").out == "\0\x01"
    assert cli("secret", "get", "db", "--value", "--version", 1).out == "hunter2 \u00e9\n"
    assert cli("job", "get", "db", "--value").code == 2


def test_expect_is_compare_and_set(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    path = write("web.yaml", JOB)
    put = json.loads(cli("job", "put", "-f", path, "--expect", 0, "-o", "json").out)
    assert cli("job", "put", "-f", path, "--expect", 0).code == 14
    assert cli("job", "put", "-f", path, "--expect", put[0]["revision"]).code == 0
    assert cli("job", "delete", "web", "--yes", "--expect", put[0]["revision"]).code == 14
    two = cli("job", "put", "-f", "-", "--expect", 1, stdin=f"{JOB}---\nname: b\nspec: {{}}\n")
    assert two.code == 2 and "one document" in two.err


def test_bootstrap_token_is_printed_once_and_authenticates(
    cli: Callable[..., Any], served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    done = cli("acl", "bootstrap")
    token = done.out.strip()
    assert re.fullmatch(r"heroctl_\w+_[\w-]+", token) and "save the token now" in done.err
    assert cli("acl", "bootstrap").code == 14
    denied = cli("job", "list", "--addr", served.address)
    assert denied.code == 5 and "HEROCTL_TOKEN" in denied.err
    monkeypatch.setenv("HEROCTL_TOKEN", token)
    assert cli("job", "list", "--addr", served.address).code == 0
    monkeypatch.delenv("HEROCTL_TOKEN")
    file = served.socket.with_name("token")
    file.write_text(token + "\n")
    file.chmod(0o640)
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(file))
    refused = cli("job", "list", "--addr", served.address)
    assert refused.code == 2 and f"HEROCTL_TOKEN_FILE {file} can be read" in refused.err
    assert f"hint: chmod 600 {file}" in refused.err and token not in refused.err
    file.chmod(0o600)
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", f"127.0.0.1:1,http://{served.address}")
    assert cli("job", "list").code == 0
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(file) + ".none")
    assert cli("job", "list").code == 2


def test_empty_name_and_empty_token_file_are_reported(
    cli: Callable[..., Any], served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server could only report a missing token or an unknown route."""
    for command in (("job", "get", ""), ("secret", "delete", "", "--yes"), ("job", "history", "")):
        done = cli(*command)
        assert done.code == 2 and "the name is empty" in done.err, done.err
    file = served.socket.with_name("empty")
    file.touch(mode=0o600)
    monkeypatch.setenv("HEROCTL_TOKEN_FILE", str(file))
    done = cli("job", "list", "--addr", served.address)
    assert done.code == 2 and f"HEROCTL_TOKEN_FILE {file} is empty" in done.err, done.err


def test_row_that_is_missing_without_a_quorum_has_a_staleness_warning(
    served: ServedNode, cli: Any
) -> None:
    served.node.replicator.go_read_only()
    done = cli("job", "get", "missing")
    assert done.code == 6
    assert done.err.startswith("warning: searched only the possibly stale data of one node")


def test_reads_without_quorum_succeed_with_a_staleness_warning(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    path = write("web.yaml", JOB)
    cli("job", "put", "-f", path)
    served.node.replicator.go_read_only()
    for words in (["job", "get", "web"], ["job", "list"], ["status"], ["cluster", "members"]):
        done = cli(*words)
        assert done.code == 0 and done.out, done.err
        assert re.search(r"^warning: .*\bno ", done.err), done.err
    warning = json.loads(cli("job", "list", "-o", "json", "--allow-stale").err.splitlines()[0])
    assert warning["type"] == "warning"
    # The reason comes last, because for a split-brain conflict it ends in a command to copy.
    assert re.search(
        r"revision 1, \d+\.\d s old: .*: no majority .* reachable$", warning["message"]
    )
    refused = cli("job", "put", "-f", path)
    assert (refused.code, refused.out) == (4, "")
    assert "--force-bootstrap" in refused.err
    assert cli("status", "--exit-code").code == 4
    served.node.replicator.go_normal()
    assert cli("status", "--exit-code").code == 0


def test_lost_response_exits_15_with_the_request_id(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    served.node.replicator.lose_outcomes()
    done = cli("job", "put", "-f", write("web.yaml", JOB))
    assert done.code == 15 and re.search(r"request id [0-9a-f]{32}", done.err)


def test_one_invalid_document_prevents_all_writes(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    done = cli("job", "put", "-f", "-", stdin=f"{JOB}---\nname: b\n---\nname: last\nspec: 5\n")
    assert (done.code, done.out) == (2, "") and "stdin:7: job last: spec of job last" in done.err
    assert served.node.jobs.list() == []


@pytest.mark.parametrize(
    ("words", "expected"),
    [(["apply"], "not written: 2 tokens"), (["acl", "token", "put"], "(1 document written)")],
)
def test_writes_before_a_rejection_are_reported(
    cli: Callable[..., Any],
    served: ServedNode,
    late: Callable[..., None],
    words: list[str],
    expected: str,
) -> None:
    """A new token is shown only once, so it must be printed even if a later document fails."""
    for policy in ("p", "gone"):
        served.node.acl.put_policy(policy, [])
    late(lambda: served.node.acl.delete_policy("gone"))
    text = "".join(
        f"---\nkind: token\nname: {name}\npolicies: [{policy}]\n"
        for name, policy in (("a", "p"), ("b", "gone"), ("c", "p"))
    )
    done = cli(*words, "-f", "-", "-o", "json", stdin=text)
    assert done.code == 2
    assert "stdin:6: token b: " in done.err and expected in done.err
    (token,) = re.findall(r"heroctl_\w+_[\w-]+", done.out)
    assert served.node.acl.authenticate(token).name == "a"
    json.loads(done.out)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("kind: secret\nname: x\nvalue: y", "kind is secret; this command accepts only job"),
        ("", "contains no documents"),
        ("{}", "stdin:1: job: name is missing"),
        ("name: 5", "stdin:1: job: name is 5; allowed: text: quote this"),
        ("name: x\nspec: {when: today}\nname: y", "duplicate key"),
        ("name: x\nspec: {at: 2026-01-01}", "spec.at: 2026-01-01 is ambiguous"),
        ("- [", "invalid YAML"),
        ("---\nkind: node\n" * 61, "stdin:2 and 60 documents more: kind is node; this command"),
    ],
)
def test_invalid_document_is_rejected_without_a_node(
    cli: Callable[..., Any], text: str, expected: str
) -> None:
    done = cli("job", "put", "-f", "-", stdin=text)
    assert done.code == 2 and expected in done.err, done.err
    assert len(done.err.splitlines()) == 1, done.err
    assert cli("job", "put", "-f", "/no/such/file").code == 2


def test_unknown_field_is_reported_with_its_file(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    path = write("web.yaml", "{kind: job, name: web, spce: {}}")
    done = cli("job", "put", "-f", path)
    assert done.code == 2 and done.err.startswith(f"error: {path}:1: "), done.err
    assert "unknown field spce; did you mean spec?" in done.err


def test_oversized_job_is_rejected_with_the_limit(
    cli: Callable[..., Any], served: ServedNode, write: Callable[..., Path]
) -> None:
    path = write("big.json", json.dumps({"name": "big", "spec": {"blob": "x" * 10_000_000}}))
    done = cli("job", "put", "-f", path)
    assert done.code == 2 and "the limit is 1048576" in done.err


def test_secret_accepts_line_wrapped_base64(served: ServedNode, cli: Any) -> None:
    value = bytes(range(200))
    lines = base64.encodebytes(value).decode()
    text = "name: tls\nvalue_base64: |\n  " + lines.replace("\n", "\n  ")
    assert cli("secret", "put", "-f", "-", stdin=text).code == 0
    assert served.node.secrets.get("tls").value == value
    document = json.dumps({"kind": "secret", "name": "tls", "value_base64": lines})
    assert "unchanged: 1 secret" in cli("apply", "-f", "-", stdin=document).out


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Kind: job\nname: a", "stdin:1: unknown key Kind; did you mean kind?"),
        ("kind: Job\nname: a", "stdin:1: kind is 'Job'; did you mean job?; allowed: node"),
        ("# a\n\nkind: job\nName: a", "stdin:3: unknown key Name; did you mean name?"),
        ('[{"name": "a"},\n {"kind": "jobs", "name": "b"}]', "stdin:1: kind is 'jobs'; did you"),
    ],
)
def test_misspelled_key_or_kind_gets_a_suggestion(
    cli: Callable[..., Any], text: str, expected: str
) -> None:
    done = cli("job", "put", "-f", "-", stdin=text)
    assert done.code == 2 and expected in done.err, done.err


def test_token_may_have_a_trailing_newline_but_not_quotes(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = served.token({"resource": "job", "name": "*", "actions": ["read"]})
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", served.address)
    monkeypatch.setenv("HEROCTL_TOKEN", f"{token}\n")
    assert cli("job", "list").code == 0
    monkeypatch.setenv("HEROCTL_TOKEN", f'"{token}"')
    refused = cli("job", "list")
    assert refused.code == 2 and "HEROCTL_TOKEN has quotes around" in refused.err
    assert token not in refused.err


def test_since_after_until_is_rejected(cli: Any, served: ServedNode) -> None:
    """An empty result would wrongly suggest that there were no samples."""
    refused = cli("metrics", "get", "cpu", "--since", "1h", "--until", "2h")
    assert refused.code == 2 and "is after --until" in refused.err


def test_put_writes_several_documents_in_one_transaction(
    cli: Callable[..., Any], served: ServedNode
) -> None:
    documents = json.dumps([{"name": name, "value": 1} for name in "ab"])
    revision = served.node.revision + 1
    done = cli("setting", "put", "-f", "-", stdin=documents)
    assert done.out == f"setting a: revision {revision}\nsetting b: revision {revision}\n"
