"""The HTTP API over real sockets: documents, pages, conditional writes, repeats, consistency."""

from __future__ import annotations

import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from heroctl_core.client.http_client import build_path, new_request_id
from heroctl_core.errors import (
    CommandRejected,
    OutcomeUnknown,
    ReadOnly,
)
from heroctl_core.server import resources
from heroctl_core.server.documents import parse_time_ms
from tests.harness.memory_node import ServedNode

WEB = {"kind": "job", "labels": {"team": "shop"}, "spec": {"image": "web:2", "replicas": 3}}
DOCUMENTS: list[tuple[str, dict[str, Any]]] = [
    ("/v1/jobs/web", WEB),
    ("/v1/secrets/db", {"value": "hünter2", "metadata": {"owner": "x"}}),
    ("/v1/acl/policies/deployers",
     {"rules": [{"resource": "job", "name": "*", "actions": ["read"], "effect": "deny"}]}),
    ("/v1/ingress/shop",
     {"host": "shop.example.org", "path": "/", "job": "web", "port": 8080, "tls": True}),
    ("/v1/nodes/node-1",
     {"address": "10.20.0.11", "labels": {"zone": "a"}, "resources": {"cpu": 16}}),
    ("/v1/settings/shop", {"value": {"orders_per_minute": 120}}),
]  # fmt: skip


def raw(
    served: ServedNode, method: str, path: str, body: bytes | None = None, **headers: str
) -> tuple[int, dict[str, str], bytes]:
    """Status, headers and body of a request that our own client would not send."""
    connection = http.client.HTTPConnection(served.address, timeout=10)
    told = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, body=body, headers=told)
    response = connection.getresponse()
    data = response.read()
    connection.close()
    return response.status, dict(response.headers), data


@pytest.mark.parametrize(("path", "document"), DOCUMENTS)
def test_a_document_comes_back_as_it_was_put(
    served: ServedNode, path: str, document: dict[str, Any]
) -> None:
    """Every kind: put, get, put what was read, list, delete, and it is gone."""
    client = served.client()
    client.write("PUT", "/v1/jobs/web", WEB)
    written = client.write("PUT", path, document)
    found = client.get(path)
    assert {key: found.body[key] for key in document} == document
    assert found.body["meta"]["revision"] == written.body["revision"] == written.revision
    again = client.write("PUT", path, found.body, expect=written.body["revision"])
    assert again.body["revision"] > written.body["revision"]
    (listed,) = client.get(path.rpartition("/")[0]).body["items"]
    assert listed["name"] == found.body["name"]
    if path == "/v1/jobs/web":
        assert client.write("DELETE", path, expect=again.body["revision"])
    else:
        assert client.write("DELETE", path).body["revision"]
    with pytest.raises(CommandRejected, match="does not exist") as caught:
        client.get(path)
    assert (caught.value.reason, caught.value.exit_code) == ("not_found", 6)


def test_a_list_goes_back_and_takes_only_what_is_asked_for(served: ServedNode) -> None:
    """`before` gives the last ones in front of a name, each filter what fits it."""
    client = served.client()
    for name in "abcdef":
        served.node.jobs.put(name, {"replicas": 2})
    for name, running in (("b", 1), ("c", 2), ("e", 0)):
        served.node.jobs.put_status(name, {"running": running})

    def names(**query: object) -> tuple[str, str | None]:
        page = client.get("/v1/jobs", query).body
        return "".join(job["name"] for job in page["items"]), page["next"]

    assert names(before="e", limit=2) == ("cd", "d")
    assert names(before="c", limit=5) == ("ab", "b")
    assert names(before="a") == ("", None)
    assert names(lacks_copies=1) == ("be", None)
    assert names(lacks_copies=1, before="e") == ("b", "b")
    assert names(changed_since="2000-01-01T00:00:00Z", limit=1) == ("a", "a")
    assert names(changed_since="2100-01-01T00:00:00Z") == ("", None)


def test_a_list_never_shows_the_value_of_a_secret(served: ServedNode) -> None:
    """Reading one secret is another right than listing."""
    served.client().write("PUT", "/v1/secrets/db", {"value": "hunter2"})
    assert "hunter2" not in json.dumps(served.client().get("/v1/secrets").body)


@pytest.mark.parametrize("name", ["team/web", "a b", "käse", "a+b", "100%", "a?b=c", "a#b"])
def test_a_name_survives_the_path(served: ServedNode, name: str) -> None:
    """Whatever the state allows as a name can be written, read and deleted by it."""
    client = served.client()
    client.write("PUT", build_path("jobs", name), WEB)
    assert client.get(build_path("jobs", name)).body["name"] == name
    assert [job.name for job in served.node.jobs.list()] == [name]
    client.write("DELETE", build_path("jobs", name))


def test_lists_are_paged_in_order(served: ServedNode) -> None:
    """`next` leads to the following page; the last page has none."""
    client = served.client()
    for i in range(5):
        served.node.jobs.put(f"j{i}", {})
    served.node.jobs.put("other", {})
    first = client.get("/v1/jobs", {"prefix": "j", "limit": 3}).body
    rest = client.get("/v1/jobs", {"prefix": "j", "limit": 3, "after": first["next"]}).body
    assert [item["name"] for item in first["items"]] == ["j0", "j1", "j2"]
    assert [item["name"] for item in rest["items"]] == ["j3", "j4"]
    assert rest["next"] is None


def test_a_page_says_how_many_there_are(served: ServedNode) -> None:
    """For the whole list and a prefix. Not where each row had to be looked at: for a selector, and
    for who may not see all, who must not learn it either."""
    for name in ("a", "b1", "b2", "b3"):
        served.node.jobs.put(name, {}, labels={"x": "y"})
    reads = {"resource": "job", "name": "*", "actions": ["read"]}
    client, some = served.client(), served.client(served.token({**reads, "name": "b*"}))
    totals = [
        asked.get("/v1/jobs", {**query, "limit": 2}).body.get("total")
        for asked, query in (
            (client, {}),
            (client, {"prefix": "b"}),
            (client, {"prefix": "b", "after": "b2"}),
            (client, {"selector": "x=y"}),
            (some, {}),
        )
    ]
    assert totals == [4, 3, 3, None, None]
    served.node.acl.put_policy("test", [reads])
    assert some.get("/v1/jobs", {"limit": 2}).body["total"] == 4


def test_two_writers_with_the_same_expectation_meet_in_a_conflict(served: ServedNode) -> None:
    """If-Match is compare-and-set: exactly one of eight wins."""
    seen = served.client().write("PUT", "/v1/jobs/web", WEB).body["revision"]

    def write(_: int) -> str:
        try:
            served.client().write("PUT", "/v1/jobs/web", WEB, expect=seen)
        except CommandRejected as error:
            return error.reason
        return "won"

    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(write, range(8)))
    assert sorted(results) == ["conflict"] * 7 + ["won"]


def test_if_none_match_makes_only_new_rows(served: ServedNode) -> None:
    """`If-None-Match: *` is expect 0."""
    headers = {"If-None-Match": "*", "Content-Type": "application/json"}
    token = served.token()
    headers["Authorization"] = f"Bearer {token}"
    codes = [
        raw(served, "PUT", "/v1/jobs/web", json.dumps(WEB).encode(), **headers)[0] for _ in range(2)
    ]
    assert codes == [200, 409]


def test_a_repeated_request_has_one_effect(served: ServedNode) -> None:
    """The same Idempotency-Key gives the first outcome again."""
    client, name = served.client(), new_request_id()
    first = client.write("PUT", "/v1/jobs/web", WEB, request_id=name)
    second = client.write("PUT", "/v1/jobs/web", WEB, request_id=name)
    assert first.body == second.body
    assert served.node.jobs.get("web").version == 1


def test_a_key_that_another_token_used_says_nothing(served: ServedNode) -> None:
    """Who guessed the key of a coming write, as of a deployment, could take it: that write was
    answered as done, and never was."""
    name, everything = new_request_id(), served.token()
    served.node.acl.put_policy("own", [{"resource": "job", "name": "own", "actions": ["write"]}])
    narrow = served.node.acl.put_token("narrow", ["own"]).text
    for _ in range(2):
        served.client(narrow).write("PUT", "/v1/jobs/own", WEB, request_id=name)
        served.client(everything).write("PUT", "/v1/jobs/web", WEB, request_id=name)
    served.client().write("PUT", "/v1/jobs/local", WEB, request_id=name)
    assert [job.version for job in served.node.jobs.list()] == [1, 1, 1]


def test_a_lost_answer_is_outcome_unknown_with_its_request_id(served: ServedNode) -> None:
    """Exit code 15, and the message has the id under which it may be repeated."""
    served.node.replicator.lose_outcomes()
    name = new_request_id()
    with pytest.raises(OutcomeUnknown, match=name) as caught:
        served.client().write("PUT", "/v1/jobs/web", WEB, request_id=name)
    assert caught.value.exit_code == 15


def test_without_a_quorum_only_stale_reads_answer(served: ServedNode) -> None:
    """A stale answer says how old it is; writes and default reads are refused with exit code 4."""
    client = served.client()
    client.write("PUT", "/v1/jobs/web", WEB)
    assert client.get("/v1/jobs/web").age_s is None
    served.node.replicator.go_read_only()
    for ask in (
        lambda: client.get("/v1/jobs/web"),
        lambda: client.get("/v1/jobs"),
        lambda: client.write("PUT", "/v1/jobs/web", WEB),
    ):
        with pytest.raises(ReadOnly) as caught:
            ask()
        assert caught.value.exit_code == 4 and "--force-bootstrap" in str(caught.value.hint)
    stale = client.get("/v1/jobs/web", {"consistency": "stale"})
    assert stale.body["name"] == "web" and stale.age_s is not None and stale.age_s >= 0


def test_every_answer_says_where_the_state_stands(served: ServedNode) -> None:
    """Revision, generation and leader are headers of good and bad answers."""
    served.node.jobs.put("web", {})
    status, headers, _ = raw(served, "GET", "/v1/jobs/web")
    assert status == 401
    assert (headers["X-Heroctl-Revision"], headers["X-Heroctl-Generation"]) == ("1", "1")
    answer = served.client().get("/v1/jobs/web")
    assert (answer.revision, answer.generation, answer.leader) == (1, 1, "memory")


def test_a_page_has_an_end_in_bytes_too(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Thirty clients that did not read their lists of large jobs took four gigabytes once."""
    monkeypatch.setattr(resources, "PAGE_BYTES", 2500)
    for name in "abcde":
        served.node.jobs.put(name, {"filling": "x" * 1000})
    client, pages, after = served.client(), list[str](), None
    while not pages or after is not None:
        page = client.get("/v1/jobs", {"after": after}).body
        pages.append("".join(item["name"] for item in page["items"]))
        after = page["next"]
    assert pages == ["abc", "de"]


def test_a_token_ends_when_it_was_told(served: ServedNode) -> None:
    """After a span, or at a time, also in seconds since 1970 as `date +%s` prints them."""
    client, now_ms = served.client(), served.node.acl.time_ms()
    end_ms = (now_ms // 1000 + 86_400) * 1000
    for expires in ("24h", end_ms, end_ms // 1000):
        client.write("PUT", "/v1/acl/tokens/t", {"policies": [], "expires": expires})
        told_ms = served.node.acl.get_token("t").expires_ms
        assert told_ms is not None and abs(told_ms - end_ms) < 60_000


def test_times_are_those_of_the_catalogue(served: ServedNode) -> None:
    """To the millisecond: a program gets the same value from outside and inside."""
    node, client = served.node, served.client()
    node.jobs.put("web", {})
    node.jobs.put_status("web", {"up": True})
    node.acl.put_policy("p", [])
    node.acl.put_token("t", ["p"], expires_ms=4_000_000_000_123)
    job, meta = node.jobs.get("web"), client.get("/v1/jobs/web").body["meta"]
    told = [parse_time_ms(name, meta[name]) for name in ("created_at", "modified_at", "status_at")]
    assert told == [job.created_ms, job.modified_ms, job.status_ms]
    assert len(meta["created_at"]) == len("2026-04-26T03:00:00.125Z")  # also at a whole second
    assert client.get("/v1/acl/tokens/t").body["expires"] == "2096-10-02T07:06:40.123Z"
