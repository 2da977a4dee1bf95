"""Which callers of `connect` differ from the node in their variables."""

import pytest

from heroctl_core.node.workers.environment import list_differences
from heroctl_core.node.workers.run_directory import NodeEnvironment

NODE = NodeEnvironment("request", 1000, {"AWS_*": "old", "HTTPS_PROXY": "old"})


@pytest.mark.parametrize(
    ("digests", "expected"),
    [
        ({"NO_PROXY": "script"}, []),
        ({"AWS_*": "old", "HTTPS_PROXY": "new"}, ["HTTPS_PROXY"]),
        ({"AWS_*": "new"}, ["AWS_*"]),
    ],
)
def test_script_cannot_take_variables_from_the_node(digests: dict, expected: list) -> None:
    assert list_differences(NodeEnvironment("request", 1000, digests), NODE) == expected
