"""A name that the manual of the last release shows disappears only with an upgrade step."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from heroctl_core.version import RELEASE
from scripts.documented_names.manual import list_documented_names
from scripts.documented_names.product import Product
from scripts.documented_names.promises import PROMISES, list_unannounced, read_upgrade_steps
from tests.harness.paths import ROOT

CHANGELOG = """\
## Unreleased

### When you upgrade

- `heroctl key rotate` is gone, and so is `cp.jobs.drain`.

#### Commands
- `job put` has lost
  `--force`.
- `/v1/jobs` ignores `selector`, and `backup.storage` is gone.

### Fixed

- `cp.jobs.get` is faster.

## 0.12.0 – 5 January 2027

### When you upgrade

- `cp.jobs.list` has changed.
"""


@pytest.fixture(scope="module")
def product() -> Iterator[Product]:
    with ExitStack() as stack:
        yield Product(stack)


def test_removed_names_have_an_upgrade_step(product: Product) -> None:
    release, *promises = PROMISES.read_text(encoding="utf-8").splitlines()
    assert release == RELEASE, "a release must run python -m scripts.documented_names"
    broken = [line for line in promises if not product.has(line)]
    steps = read_upgrade_steps((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), release)
    unannounced = list_unannounced(broken, steps)
    assert not unannounced, 'keep these, or name them under "When you upgrade" in CHANGELOG.md'


@pytest.mark.parametrize(
    ("kept", "broken"),
    [
        ("python client.jobs.put", "python client.jobs.post"),
        ("python heroctl_core.toolkit.schedules", "python heroctl_core.toolkit.files"),
        ("call cp.jobs.put(name, spec, *, expect=)", "call cp.jobs.put(name, spec, *, force=)"),
        ("call cp.jobs.put(name, spec)", "call cp.jobs.put(name, spec=)"),
        ("subclass LockHeld Conflict", "subclass LockHeld NotFound"),
        ("command heroctl job put --file", "command heroctl job put --force-all"),
        ("route GET /v1/jobs query selector", "route GET /v1/jobs query filter"),
        ("key backup.storage.bucket", "key backup.storage.pail"),
        ("exit 14 conflict 409", "exit 15 conflict 409"),
    ],
)
def test_broken_promise_is_detected(product: Product, kept: str, broken: str) -> None:
    assert product.has(kept)
    assert not product.has(broken)


@pytest.mark.parametrize(
    ("broken", "is_announced"),
    [
        (["command heroctl key rotate", "command heroctl key rotate --wait"], True),
        (["command heroctl key rotate --wait"], False),
        (["command heroctl job put --force"], True),
        (["command heroctl job delete --force"], False),
        (["python client.jobs.drain", "call cp.jobs.drain(name)"], True),
        (["python cp.jobs.get"], False),
        (["python cp.jobs.list"], False),
        (["route GET /v1/jobs query selector"], True),
        (["route GET /v1/jobs query limit"], False),
        (["key backup.storage", "key backup.storage.bucket"], True),
    ],
)
def test_only_a_new_upgrade_step_excuses_a_removal(broken: list[str], is_announced: bool) -> None:
    unannounced = list_unannounced(broken, read_upgrade_steps(CHANGELOG, "0.12.0"))
    assert unannounced == ([] if is_announced else broken)


@pytest.mark.slow
def test_each_kind_of_name_is_read_from_the_manual(product: Product) -> None:
    names = list_documented_names(ROOT, product)
    recorded = PROMISES.read_text(encoding="utf-8").splitlines()[1:]
    assert {line.split()[0] for line in names} == {line.split()[0] for line in recorded}
    assert {"python async_client.jobs.put", "command heroctl snapshot list"} <= set(names)
