"""Every state that a power failure can leave follows the rules of `tests.harness.power`."""

from __future__ import annotations

from itertools import islice

import pytest

from tests.harness.power.scenarios import SCENARIOS, find_violations
from tests.harness.power.scenarios.sqlite import SQLITE_SCENARIOS, find_sqlite_violations

pytestmark = pytest.mark.timeout(3600)


@pytest.mark.parametrize("name", SCENARIOS)
def test_every_state(name: str) -> None:
    violations = list(islice(find_violations(name), 5))
    assert not violations, "\n".join(violations)


@pytest.mark.parametrize("name", SQLITE_SCENARIOS)
def test_every_state_with_a_sqlite_file(name: str) -> None:
    violations = list(islice(find_sqlite_violations(name), 5))
    assert not violations, "\n".join(violations)
