"""A real browser for console tests: Debian's Chromium, driven by Playwright."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Page, sync_playwright

AXE: Final = Path(__file__).parents[2] / ".run/axe-core/node_modules/axe-core/axe.min.js"
_RULES: Final = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"]
# Without these flags, Chromium contacts its vendor's servers at every start.
_OFFLINE_FLAGS: Final = [
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
]
_FIND_OVERFLOW_JS: Final = """() => {
  const right = element => element.getBoundingClientRect().right;
  const isShown = element => !element.closest('.hidden, .stack thead, svg, pre[tabindex]');
  const describe = problem => element => `${problem}: ${element.outerHTML.slice(0, 80)}`;
  const select = selector => [...document.querySelectorAll(selector)].filter(isShown);
  const { clientWidth, scrollWidth } = document.documentElement;
  return [
    ...select('body *')
      .filter(each => scrollWidth > clientWidth && right(each) > clientWidth + 1)
      .map(describe('wider than the window')),
    ...select('table')
      .filter(each => right(each) > right(each.parentElement) + 1)
      .map(describe('wider than its column')),
    ...select('main :is(h1, h2, h3, p, dt, dd, th, td)')
      .filter(each => each.scrollWidth > each.clientWidth + 1)
      .map(describe('narrower than its text')),
  ];
}"""


@contextmanager
def launch_chromium() -> Iterator[Browser]:
    """Launch the locally installed Chromium."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"),
            args=_OFFLINE_FLAGS,
        )
        yield browser
        browser.close()


@contextmanager
def open_page(
    browser: Browser,
    *,
    width: int = 1600,
    scheme: Any = "light",
    cookies: Any = (),
    statuses: tuple[int, ...] = (),
) -> Iterator[Page]:
    """Open a page in a new browser context, optionally with existing cookies.

    Any error that the page reports, such as a failed script or a style that its content security
    policy forbids, fails the test. A 503 response (no node is available) does not, and neither does
    a response with one of the expected `statuses`.
    """
    context: BrowserContext = browser.new_context(
        viewport={"width": width, "height": 900}, color_scheme=scheme
    )
    context.add_cookies(list(cookies))
    page = context.new_page()
    errors = list[str]()
    page.on("pageerror", lambda error: errors.append(str(error)))

    def record_error(message: ConsoleMessage) -> None:
        if message.type == "error":
            errors.append(f"{message.text} {message.location['url']}")

    page.on("console", record_error)
    yield page
    context.close()
    unexpected = [
        item for item in errors if not any(f" {code} " in item for code in (503, *statuses))
    ]
    assert not unexpected, unexpected


def find_accessibility_problems(page: Page) -> list[str]:
    """Return the page's axe-core accessibility violations and overflowing elements."""
    page.evaluate(AXE.read_text(encoding="utf-8"))
    results = page.evaluate("rules => axe.run(document, { runOnly: rules })", _RULES)
    return [
        *(f"{item['id']}: {item['nodes'][0]['failureSummary']}" for item in results["violations"]),
        *find_overflows(page),
    ]


def find_overflows(page: Page) -> list[str]:
    """Return the elements that extend beyond the window, their column or their cell."""
    return list(page.evaluate(_FIND_OVERFLOW_JS))
