"""Released names keep working after they are replaced."""

import pytest

from heroctl_core.base.deprecation import DeprecatedAlias


class Counter:
    def add(self, first, second):
        return first + second

    summed = DeprecatedAlias("add")


def test_alias_forwards_and_warns_at_the_calling_line():
    with pytest.warns(DeprecationWarning, match="Counter.summed is deprecated; use add") as caught:
        assert Counter().summed(1, second=2) == 3
    assert caught[0].filename == __file__


def test_alias_on_the_class_exposes_the_replacement():
    assert Counter.summed is Counter.add
