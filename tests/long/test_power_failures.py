"""Every state that a power failure can leave follows the rules of `tests.harness.power`."""

from __future__ import annotations

from itertools import islice

import pytest

from tests.harness.power.scenarios import SCENARIOS, find_violations

pytestmark = pytest.mark.timeout(3600)


@pytest.mark.parametrize("name", SCENARIOS)
def test_every_state(name: str) -> None:
    violations = list(islice(find_violations(name), 5))
    assert not violations, "\n".join(violations)
