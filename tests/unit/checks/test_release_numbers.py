"""Release numbers appear in the source only where the next release will look for them."""

from __future__ import annotations

import re

from tests.harness.paths import ROOT

ALLOWED = {
    "heroctl_core/version.py",
    "heroctl_core/base/previous_release.py",
    # The modules for old stored forms.
    "heroctl_core/backup/naming/old_buckets.py",
    "heroctl_core/raft/datadir/old_files.py",
    "heroctl_core/base/recorded_phrases.py",
    "heroctl_core/state/old_logs.py",
}
# This matches no part of an IP address, and not the versions of pysyncobj and the metrics format.
RELEASE_NUMBER = re.compile(r"(?<![\d.])0\.[1-9]\d*\.\d(?!\.?\d)|(?i:release)[ _]0[._]\d")


def test_only_the_modules_for_old_releases_name_one() -> None:
    """Other code says "the previous release", or what an old row lacks."""
    found = [
        f"{name}:{number}: {line.strip()}"
        for path in sorted(ROOT.glob("heroctl_*/**/*.py"))
        if (name := path.relative_to(ROOT).as_posix()) not in ALLOWED
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if RELEASE_NUMBER.search(line)
    ]
    assert not found, "\n".join(found)


def test_allowed_modules_exist() -> None:
    assert all((ROOT / name).exists() for name in ALLOWED)
