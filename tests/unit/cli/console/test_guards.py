"""Console security: the login link, cookies, CSRF, host checks and escaping."""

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
from tests.harness.in_memory.memory_node import ServedNode

HOSTILE_NAME = '<img src=x onerror=alert(1)> "it\'s" & שלום'  # This is a valid resource name.
NOBODY = 65_534  # This user has no files or permissions.
# The script changes its user after its imports, because the other user may be unable to read this
# checkout.
REQUEST_SCRIPT = """
import encodings.idna, os, sys
from http.client import HTTPConnection
os.setuid(int(sys.argv[3]))
connection = HTTPConnection(sys.argv[1], timeout=30)
connection.request("GET", "/jobs", headers={"Cookie": sys.argv[2]})
print(connection.getresponse().status)
"""
BIDI_TEXT = "1.2\N{RIGHT-TO-LEFT OVERRIDE}fdp.exe"


@pytest.mark.parametrize("host", ["console.example", "127.0.0.1.example:80", "127.0.0.1:x", ""])
def test_foreign_host_header_is_rejected(browser: ConsoleBrowser, host: str) -> None:
    """This prevents DNS rebinding, even with a valid cookie."""
    assert browser.get("/jobs").status == 200
    page = browser.get("/jobs", Host=host)
    assert (page.status, "Set-Cookie" in page.headers) == (421, False)


@pytest.mark.parametrize("host", ["localhost:9", "127.0.0.1", "[::1]:8080"])
def test_forwarded_loopback_port_is_accepted(browser: ConsoleBrowser, host: str) -> None:
    """With `ssh -L`, the browser uses another local port."""
    assert browser.get("/jobs", Host=host).status == 200


def test_missing_or_wrong_credentials_get_403(outside: ConsoleBrowser) -> None:
    port = urlsplit(outside.link).port
    for headers in ({}, {"Cookie": f"heroctl-{port}=x"}, {"Cookie": f"a; heroctl-{port}="}):
        assert outside.get("/jobs", **headers).status == 403
    assert outside.get("/?key=x").status == 403
    assert outside.get("/?key=").status == 403


def test_login_link_works_only_once(outside: ConsoleBrowser) -> None:
    cookie = outside.log_in().headers["Set-Cookie"]
    assert "; HttpOnly; SameSite=Strict" in cookie
    second = ConsoleBrowser(outside.link)
    page = second.get("/" + outside.link.rpartition("/")[2])
    assert (page.status, "Set-Cookie" in page.headers) == (403, False)
    assert "has been used" in page.text
    assert outside.get("/" + outside.link.rpartition("/")[2]).status == 303
    assert outside.get("/jobs").status == 200


def test_cookie_from_an_earlier_session_is_rejected(browser: ConsoleBrowser) -> None:
    port = urlsplit(browser.link).port or 0
    earlier = ConsoleSession(port)
    cookie = (earlier.redeem_link_key(earlier.link_key, None) or "").partition(";")[0]
    assert earlier.is_authenticated(cookie, None)
    assert browser.get("/jobs", Cookie=cookie).status == 403


@pytest.mark.system
def test_cookie_is_rejected_from_another_local_user(browser: ConsoleBrowser) -> None:
    """Browsers send the cookie to every local port, so another user could capture it."""
    command = [
        sys.executable,
        "-c",
        REQUEST_SCRIPT,
        urlsplit(browser.link).netloc,
        browser.headers["Cookie"],
    ]
    for user, status in ((os.geteuid(), "200"), (NOBODY, "403")):
        process = subprocess.run([*command, str(user)], capture_output=True, text=True, check=True)
        assert process.stdout.strip() == status


def test_post_without_the_form_token_is_rejected(browser: ConsoleBrowser) -> None:
    for form in ({}, {"token": ""}, {"token": "é"}, {"token": "0" * 64}):
        page = browser.post("/jobs", form)
        assert (page.status, "Invalid form token" in page.text) == (403, True)


def test_every_response_has_security_headers(
    browser: ConsoleBrowser, outside: ConsoleBrowser
) -> None:
    responses = [
        browser.get("/jobs"),
        browser.get("/static/console.css"),
        browser.get("/jobs", Cookie=""),
        browser.get("/jobs", Host="console.example"),
        browser.post("/jobs", {}, **{"Content-Length": "5000000"}),
    ]
    assert [response.status for response in responses] == [200, 200, 403, 421, 413]
    for response in responses:
        policy = response.headers["Content-Security-Policy"].split("; ")
        assert {"default-src 'none'", "frame-ancestors 'none'", "script-src 'self'"} <= {*policy}
        assert "unsafe" not in response.headers["Content-Security-Policy"]
        assert response.headers["X-Frame-Options"] == "DENY"


@pytest.mark.parametrize(
    "path",
    ["/static/../web.py", "/static/%2e%2e/web.py", "/static/", "/x", f"/static/{'x' * 300}.js"],
)
def test_only_static_assets_are_served(browser: ConsoleBrowser, path: str) -> None:
    assert browser.get(path).status == 404


def test_markup_and_bidi_controls_in_user_text_are_escaped(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    with served.client() as client:
        spec = {"image": f"shop/{BIDI_TEXT}"}
        client.request("PUT", f"/v1/jobs/{quote(HOSTILE_NAME, safe='')}", body={"spec": spec})
    page = browser.get("/jobs")
    assert HOSTILE_NAME in page.text.replace("  ", " ")
    assert "<img" not in page.html
    assert "\\u202efdp.exe" in page.html
    assert "\N{RIGHT-TO-LEFT OVERRIDE}" not in page.html


def test_reset_connection_and_huge_content_length_print_no_traceback(
    browser: ConsoleBrowser, capfd: pytest.CaptureFixture[str]
) -> None:
    url = urlsplit(browser.link)
    request = (
        f"GET /jobs HTTP/1.1\r\nHost: {url.netloc}\r\nCookie: {browser.headers['Cookie']}\r\n\r\n"
    )
    with socket.create_connection((url.hostname, url.port or 0)) as connection:
        connection.sendall(request.encode())
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    assert browser.post("/jobs", {}, **{"Content-Length": "9" * 5000}).status == 413
    assert browser.get("/jobs").status == 200
    assert capfd.readouterr().err == ""
