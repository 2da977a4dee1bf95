"""The memory limit is the lowest of the machine's and those of the process's control groups."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.memory_limit import MemoryLimit, get_memory_limit, read_memory_limit

MACHINE = 8_000
V1_UNLIMITED = "9223372036854771712\n"
V2 = "30 23 0:26 / {root} rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
V1 = "40 36 0:36 / {root} rw - cgroup cgroup rw,memory\n"
HYBRID = V1 + "46 36 0:42 / {root}/unified rw - cgroup2 cgroup2 rw\n"
UNIT = "system.slice/heroctl-server.service"

CASES = {
    "MemoryMax of a unit": (
        f"0::/{UNIT}\n", V2, {f"{UNIT}/memory.max": "500\n"}, MemoryLimit(500, True)
    ),
    "limit of a parent": (
        f"0::/{UNIT}\n",
        V2,
        {f"{UNIT}/memory.max": "max\n", "system.slice/memory.max": "700\n"},
        MemoryLimit(700, True),
    ),
    "v2, throttled below the maximum": (
        "0::/\n", V2, {"memory.max": "600\n", "memory.high": "400\n"}, MemoryLimit(400, True)
    ),
    "v2, not throttled": (
        "0::/\n", V2, {"memory.max": "600\n", "memory.high": "max\n"}, MemoryLimit(600, True)
    ),
    "container with its own namespace": (
        "0::/\n", V2, {"memory.max": "600\n"}, MemoryLimit(600, True)
    ),
    "limit above the machine's memory": (
        "0::/\n", V2, {"memory.max": "9000\n"}, MemoryLimit(MACHINE, True)
    ),
    "no memory controller": (
        f"0::/{UNIT}\n", V2, {f"{UNIT}/cgroup.procs": ""}, MemoryLimit(MACHINE, True)
    ),
    "v1 beside v2": (
        "4:memory:/a\n0::/\n",
        HYBRID,
        {"a/memory.limit_in_bytes": V1_UNLIMITED, "memory.limit_in_bytes": "400\n"},
        MemoryLimit(400, True),
    ),
    "v1 container below an invisible parent": (
        "4:cpu,memory:/pod\\x2d1/c\n",
        "40 36 0:36 /pod\\134x2d1/c {root} ro - cgroup cgroup rw,cpu,memory\n",
        {
            "memory.limit_in_bytes": V1_UNLIMITED,
            "memory.stat": "cache 0\nhierarchical_memory_limit 300\n",
        },
        MemoryLimit(300, True),
    ),
    "unreadable limit": (
        "0::/a\n", V2, {"a/memory.max": "?", "memory.max": "900\n"}, MemoryLimit(900, False)
    ),
    "hidden group": ("0::/a\n", V2, {}, MemoryLimit(MACHINE, False)),
    "group outside the namespace": (
        "0::/../a\n", V2, {"memory.max": "600\n"}, MemoryLimit(MACHINE, False)
    ),
    "nothing mounted": ("0::/\n", "", {}, MemoryLimit(MACHINE, False)),
    "no /proc": ("", "", {}, MemoryLimit(MACHINE, False)),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_lowest_readable_limit_is_found(tmp_path: Path, case: str) -> None:
    groups, mounts, files, expected = CASES[case]
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    limit = read_memory_limit(MACHINE, groups, mounts.format(root=tmp_path))
    assert limit == expected
    assert (limit.exact_bytes is None) is not expected.is_exact


def test_own_limit_is_at_least_known_from_the_machine() -> None:
    assert (get_memory_limit().at_most_bytes or 0) > 100_000_000
