"""Nobody uses the console but who has its link, and no page of others can."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
from urllib.parse import quote, urlsplit

import pytest

from heroctl_cli.console.guards import ConsoleSession
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.memory_node import ServedNode

NASTY = '<img src=x onerror=alert(1)> "it\'s" & שלום'  # a name may be all of that
NOBODY = 65_534  # a user without files or rights
# Becomes that user late: another one may not even read this checkout.
ASK = """
import encodings.idna, os, sys
from http.client import HTTPConnection
os.setuid(int(sys.argv[3]))
connection = HTTPConnection(sys.argv[1], timeout=30)
connection.request("GET", "/jobs", headers={"Cookie": sys.argv[2]})
print(connection.getresponse().status)
"""
TURNED = "1.2\N{RIGHT-TO-LEFT OVERRIDE}fdp.exe"


@pytest.mark.parametrize("host", ["console.example", "127.0.0.1.example:80", "127.0.0.1:x", ""])
def test_a_foreign_name_shows_nothing(browser: ConsoleBrowser, host: str) -> None:
    """A name that somebody else lets lead here (DNS rebinding) gets no page, cookie or not."""
    assert browser.get("/jobs").status == 200
    shown = browser.get("/jobs", Host=host)
    assert (shown.status, "Set-Cookie" in shown.headers) == (421, False)


@pytest.mark.parametrize("host", ["localhost:9", "127.0.0.1", "[::1]:8080"])
def test_a_forwarded_port_shows_the_page(browser: ConsoleBrowser, host: str) -> None:
    """`ssh -L` leads another port of this machine here."""
    assert browser.get("/jobs", Host=host).status == 200


def test_without_the_secret_nothing_is_shown(outside: ConsoleBrowser) -> None:
    """Neither without a cookie, nor with a wrong one, nor with a guessed link."""
    port = urlsplit(outside.link).port
    for headers in ({}, {"Cookie": f"heroctl-{port}=x"}, {"Cookie": f"a; heroctl-{port}="}):
        assert outside.get("/jobs", **headers).status == 403
    assert outside.get("/?key=x").status == 403
    assert outside.get("/?key=").status == 403


def test_the_link_opens_once(outside: ConsoleBrowser) -> None:
    """A second browser with the same link is told that it was used; the first one stays in."""
    cookie = outside.log_in().headers["Set-Cookie"]
    assert "; HttpOnly; SameSite=Strict" in cookie
    second = ConsoleBrowser(outside.link)
    shown = second.get("/" + outside.link.rpartition("/")[2])
    assert (shown.status, "Set-Cookie" in shown.headers) == (403, False)
    assert "has been used" in shown.text
    assert outside.get("/" + outside.link.rpartition("/")[2]).status == 303
    assert outside.get("/jobs").status == 200


def test_the_secret_of_an_earlier_run_is_refused(browser: ConsoleBrowser) -> None:
    """A cookie from before is as good as none, also at the same port."""
    port = urlsplit(browser.link).port or 0
    earlier = ConsoleSession(port)
    cookie = (earlier.redeem_link_key(earlier.link_key, None) or "").partition(";")[0]
    assert earlier.is_authenticated(cookie, None)
    assert browser.get("/jobs", Cookie=cookie).status == 403


@pytest.mark.system
def test_the_cookie_is_no_use_to_another_user(browser: ConsoleBrowser) -> None:
    """A browser sends it to every port of this machine, so somebody else there may read it."""
    ask = [sys.executable, "-c", ASK, urlsplit(browser.link).netloc, browser.headers["Cookie"]]
    for user, status in ((os.geteuid(), "200"), (NOBODY, "403")):
        done = subprocess.run([*ask, str(user)], capture_output=True, text=True, check=True)
        assert done.stdout.strip() == status


def test_only_a_form_of_the_page_changes_something(browser: ConsoleBrowser) -> None:
    """A POST with the cookie, but without the token of that very page, does nothing."""
    for form in ({}, {"token": ""}, {"token": "é"}, {"token": "0" * 64}):
        shown = browser.post("/jobs", form)
        assert (shown.status, "Invalid form token" in shown.text) == (403, True)


def test_every_answer_forbids_frames_and_foreign_code(
    browser: ConsoleBrowser, outside: ConsoleBrowser
) -> None:
    """Refusals and what http.server itself answers have the same headers."""
    answers = [
        browser.get("/jobs"),
        browser.get("/static/console.css"),
        browser.get("/jobs", Cookie=""),
        browser.get("/jobs", Host="console.example"),
        browser.post("/jobs", {"to": "x" * 70_000}),
    ]
    assert [answer.status for answer in answers] == [200, 200, 403, 421, 413]
    for answer in answers:
        policy = answer.headers["Content-Security-Policy"].split("; ")
        assert {"default-src 'none'", "frame-ancestors 'none'", "script-src 'self'"} <= {*policy}
        assert "unsafe" not in answer.headers["Content-Security-Policy"]
        assert answer.headers["X-Frame-Options"] == "DENY"


@pytest.mark.parametrize(
    "path",
    ["/static/../web.py", "/static/%2e%2e/web.py", "/static/", "/x", f"/static/{'x' * 300}.js"],
)
def test_no_other_file_is_shown(browser: ConsoleBrowser, path: str) -> None:
    """Only what lies in the folder of styles, scripts and pictures."""
    assert browser.get(path).status == 404


def test_text_of_users_stays_text(served: ServedNode, browser: ConsoleBrowser) -> None:
    """Markup, quotes and marks that turn the direction of reading are shown, never obeyed."""
    with served.client() as client:
        spec = {"image": f"shop/{TURNED}"}
        client.write("PUT", f"/v1/jobs/{quote(NASTY, safe='')}", {"spec": spec})
    shown = browser.get("/jobs")
    assert NASTY in shown.text.replace("  ", " ")
    assert "<img" not in shown.html
    assert "\\u202efdp.exe" in shown.html
    assert "\N{RIGHT-TO-LEFT OVERRIDE}" not in shown.html


def test_what_a_browser_breaks_off_is_no_error(
    browser: ConsoleBrowser, capfd: pytest.CaptureFixture[str]
) -> None:
    """Somebody who turns the pages quickly finds no traceback on the terminal; nor does who sends
    a length of any length."""
    at = urlsplit(browser.link)
    ask = f"GET /jobs HTTP/1.1\r\nHost: {at.netloc}\r\nCookie: {browser.headers['Cookie']}\r\n\r\n"
    with socket.create_connection((at.hostname, at.port or 0)) as connection:
        connection.sendall(ask.encode())
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    assert browser.post("/jobs", {}, **{"Content-Length": "9" * 5000}).status == 413
    assert browser.get("/jobs").status == 200
    assert capfd.readouterr().err == ""
