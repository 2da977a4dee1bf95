"""What the pages of the catalogue say, by a served node."""

from __future__ import annotations

from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.tasks import TASK_LOCK_PREFIX
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.memory_node import ServedNode

ANA, CI = Actor("ana", operator=True), Actor("payments-ci", operator=True)


@pytest.fixture(autouse=True)
def catalogue(served: ServedNode) -> None:
    """A few rows of each kind, by two people."""
    node = served.node
    labels = {"team": "payments"}
    for version, actor in (("7.1.0", ANA), ("7.2.0", CI)):
        spec = {"image": f"registry.example/pay/api:{version}", "replicas": 3}
        node.jobs.put("pay-api", spec, labels=labels, actor=actor)
    node.jobs.put_status("pay-api", {"running": 2, "nodes": ["node-1"]})
    node.jobs.put("night", {"schedule": "30 2 * * *"}, actor=ANA)
    node.secrets.put("pay-key", b"hunter2", actor=ANA)
    node.secrets.put("pay-key", b"hunter3", actor=CI)
    node.nodes.put("hall-a", address="10.0.0.1", resources={"cpu": 16})
    node.ingress.put("shop", host="shop.example", job="pay-api", port=80)


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("/jobs", ["2 jobs.", "night every day at 02:30", "pay-api 2 of 3 pay/api: 7.2.0"]),
        ("/jobs?q=team=payments", ["pay-api"]),
        ("/jobs?q=x", ["No job matches."]),
        (f"/jobs?after=a&from={'9' * 5000}", ["night"]),
        ("/jobs?only=lacking", ["Too few replicas", "pay-api 2 of 3"]),
        ("/jobs?only=today&q=n", ["Changed today", "night every day"]),
        ("/jobs?only=lacking&q=n", ["No job matches."]),
        (
            "/jobs/pay-api",
            [
                "Version 2",
                "by payments-ci",
                "…/pay/api: 7.1.0",
                "Revert to version 1",
                "Nodes node-1",
            ],
        ),
        ("/machines", ["hall-a unknown 10.0.0.1", "never cpu 16"]),
        ("/ingress", ["shop 2 of 3 https:// shop.example/"]),
        ("/locks", ["No lock is held.", "No tasks yet"]),
        ("/secrets", ["pay-key 2"]),
        ("/secrets/pay-key", ["Version 2", "by payments-ci", "Revert to version 1"]),
        ("/audit", ["payments-ci put secret pay-key", "applied"]),
        ("/audit?q=put+job", ["payments-ci put job pay-api", "ana put job pay-api"]),
        ("/audit?q=nobody", ["No record matches."]),
        ("/jobs/no-such-job", ["job no-such-job does not exist"]),
    ],
)
def test_what_a_page_says(browser: ConsoleBrowser, path: str, words: list[str]) -> None:
    """What the command line shows, in the order of the page; no value of a secret anywhere."""
    shown = browser.get(path)
    at = 0
    for each in words:
        at = shown.text.find(each, at)
        assert at >= 0, (each, shown.text)
    assert "hunter" not in shown.html
    assert shown.status == (404 if "no-such-job" in path else 200)


def test_a_page_goes_back_to_a_version(served: ServedNode, browser: ConsoleBrowser) -> None:
    """The form of the page does it, unless somebody wrote another version since."""
    token, job = browser.get("/jobs/pay-api").token, served.node.jobs.get("pay-api")
    form = {"token": token, "to": "1", "seen": str(job.revision)}
    assert browser.post("/jobs/pay-api", form).status == 303
    assert served.node.jobs.get("pay-api").spec["image"].endswith(":7.1.0")
    late = browser.post("/jobs/pay-api", form)
    assert (late.status, "not at" in late.text) == (409, True)
    assert "live.js" in browser.get("/jobs/pay-api").html
    assert "live.js" not in late.html  # which would take the message away after seconds
    assert served.node.jobs.get("pay-api").version == 3


def test_a_long_list_comes_in_pages(served: ServedNode, browser: ConsoleBrowser) -> None:
    """Each says where it stands, and leads on and back."""
    for at in range(60):
        served.node.jobs.put(f"web-{at:02}", {})
    first = browser.get("/jobs?q=web-")
    assert "1–25 of 60, by name" in first.text
    assert "Previous page" not in first.text
    assert 'href="?q=web-&amp;after=web-24&amp;from=26"' in first.html
    assert "Next page" not in browser.get("/jobs?q=web-&after=web-34&from=36").text
    last = browser.get("/jobs?q=web-&after=web-49&from=51")
    assert "51–60 of 60, by name Previous page" in last.text
    assert 'href="?q=web-&amp;before=web-50&amp;from=26"' in last.html
    back = browser.get("/jobs?q=web-&before=web-50&from=26")
    assert "26–50 of 60, by name Previous page Next page" in back.text
    assert [name in back.text for name in ("web-24", "web-25", "web-49", "web-50")] == [0, 1, 1, 0]
    assert 'href="?q=web-"' in back.html
    assert "1–25 of 62, by name" in browser.get("/jobs").text


def test_two_lists_of_a_page_are_turned_one_by_one(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    """The next page of one leaves the other where it is."""
    taken = served.node.submit(
        TakeLock(f"{TASK_LOCK_PREFIX}api", b"l" * 16, "batch:7", 120_000)
    ).result()
    run = {"cron": "30 2 * * *", "zone": "UTC", "late_s": None, "on_lost": "leave"}
    with served.client() as client:
        client.write(
            "POST", "/v1/task-claim/api", {**run, "runner": "batch:7", "fence": taken.revision}
        )
    locks, _, tasks = browser.get("/locks?after=z&from=26").text.partition("Last run")
    assert ("batch:7" in locks, "at 02:30" in tasks) == (False, True)
    both = browser.get("/locks?of=tasks&after=z&from=26").text
    assert ("batch:7" in both, "at 02:30" in both) == (True, False)


def test_a_question_about_rights(served: ServedNode, browser: ConsoleBrowser) -> None:
    """The answer names the rule, and the policies stand below."""
    served.token({"resource": "job", "name": "pay-*", "actions": ["write"]})
    asked = "/access?token=test&action=write&what="
    assert "Yes : rule 1 of policy test" in browser.get(asked + "job/pay-api").text
    assert "No : no rule" in browser.get(asked + "job/web").text
    assert "Cannot answer : enter a kind and a name" in browser.get(asked + "web").text
    assert "test test may write job pay-*" in browser.get("/access").text
    rule = "Write access test rule 1 of policy test allows it"
    assert rule in browser.get("/jobs/pay-api").text
    assert "No token has write access." in browser.get("/jobs/night").text


def test_without_a_quorum_a_node_tells_what_it_has(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    """The page is there, and says what is wrong."""
    served.node.replicator.go_read_only()
    shown = browser.get("/jobs")
    assert shown.status == 200
    assert "The cluster is read-only" in shown.text
    assert "pay-api" in shown.text


def test_a_change_is_told_at_once(served: ServedNode, browser: ConsoleBrowser) -> None:
    """To who has the cookie; what is not under the prefix is not."""
    connection = HTTPConnection(urlsplit(browser.link).netloc, timeout=30)
    connection.request("GET", "/changes?prefix=jobs/", headers=browser.headers)
    stream = connection.getresponse()
    assert stream.headers["Content-Type"] == "text/event-stream"
    assert stream.readline() + stream.readline() == b":\n\n"  # it has begun
    served.node.secrets.put("other", b"x")
    served.node.jobs.put("web", {})
    told = stream.readline() + stream.readline()
    connection.close()
    assert told == b"data:\n\n"
    assert browser.get("/changes", Cookie="").status == 403
