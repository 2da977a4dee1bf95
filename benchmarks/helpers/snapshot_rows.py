"""The rows that `bench_snapshot` saves and `bench_restore` restores."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from benchmarks.helpers.preloaded_state import job_name, job_spec, secret_name
from benchmarks.helpers.scale import scale
from heroctl_core.base.codec import pack_canonical

JOBS: Final = scale(100_000, small=1000)
SECRETS: Final = scale(20_000, small=200)


def etcd_rows() -> Iterator[tuple[str, bytes]]:
    """Yield etcd keys and values with the same sizes as HeroCtl's rows."""
    for number in range(JOBS):
        yield f"jobs/{job_name(number)}", pack_canonical(job_spec(number))
    for number in range(SECRETS):
        yield f"secrets/{secret_name(number)}", bytes(85)  # The size of a sealed secret.
