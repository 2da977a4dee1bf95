"""Check the structure of the changelog."""

from __future__ import annotations

import re

from tests.harness.paths import ROOT

HEADINGS = [
    "### When you upgrade",
    "### Could lose data",
    "### Could stop a node",
    "### Security",
    "### Fixed",
    "### Changed",
    "### Added",
]


def test_every_release_uses_the_usual_headings_in_order() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    releases = changelog.split("\n## ")[1:]
    assert releases
    for release in releases:
        title, _, body = release.partition("\n")
        introduction, *parts = re.split(r"^(### .*)$", body, flags=re.MULTILINE)
        headings = parts[::2]
        sections = parts[1::2]
        assert headings == [heading for heading in HEADINGS if heading in headings], title
        assert "\n- " not in introduction, f"{title} has an entry without a heading"
        assert all("\n- " in section for section in sections), f"{title} has an empty section"
