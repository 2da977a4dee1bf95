"""The settings that the service writes. Together they keep the state at about 20 MB."""

from __future__ import annotations

from base64 import b85encode
from random import Random
from typing import Final

PREFIX: Final = "app/"
_BLOB_COUNT: Final = 1800
_BLOB_RANDOM_BYTES: Final = 8000  # They are encoded as 10 kB.
_DOCUMENT_COUNT: Final = 50  # The state also holds the previous version of each.
_DOCUMENT_LINES: Final = 500  # They take 20 kB.


def build_initial_rows() -> dict[str, str]:
    """Return 18 MB of random text, which keeps the snapshots large."""
    random = Random(0)
    return {
        f"{PREFIX}blobs/{number}": b85encode(random.randbytes(_BLOB_RANDOM_BYTES)).decode()
        for number in range(_BLOB_COUNT)
    }


def build_daily_rows(day: int) -> dict[str, str]:
    """Return one new row and 1 MB of rewrites, which cause a Raft snapshot every two months.

    The documents compress as ordinary text does. Random ones would add 32 MiB of watch history to
    each member, which could not be told from growth that backups cause.
    """
    random = Random(day)
    rows = {f"{PREFIX}days/{day}": str(day)}
    for number in range(_DOCUMENT_COUNT):
        lines = (
            f"article {line:03}: {random.randrange(100):02} in stock on day {day:07}\n"
            for line in range(_DOCUMENT_LINES)
        )
        rows[f"{PREFIX}documents/{number}"] = "".join(lines)
    return rows
