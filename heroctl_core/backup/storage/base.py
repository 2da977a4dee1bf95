"""What a destination for copies of snapshots can do, whatever it is made of."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from ...base.files import PARTIAL
from ...errors import UsageError
from ...state.names import has_hidden

NAME_BYTES: Final = 200

# Is told how many bytes more have gone through, perhaps on other threads but never on two at once.
# What it raises ends the transfer.
Progress = Callable[[int], None]


FULL_HINT: Final = "make room there, or keep less: heroctl snapshot prune shows what may go"


def no_progress(_bytes: int) -> None:
    """For callers that nobody watches."""


def is_object_name(name: str) -> bool:
    """Whether an object may be called so at every destination."""
    try:
        size_bytes = len(name.encode())
    except UnicodeEncodeError:  # a file whose name is no UTF-8
        return False
    plain = "/" not in name and not has_hidden(name) and name not in ("", ".", "..")
    return plain and size_bytes <= NAME_BYTES and not name.endswith(PARTIAL)


def check_object_name(name: str) -> str:
    """`name`, when an object may be called so; UsageError otherwise."""
    if not is_object_name(name):
        raise UsageError(
            f"{name!r} is no name of an object",
            hint=f"a name has no '/', at most {NAME_BYTES} bytes, and does not end in {PARTIAL}",
        )
    return name


@dataclass(frozen=True, slots=True)
class Listed:
    """One object as a listing shows it. `name` is without the destination's prefix."""

    name: str
    size_bytes: int
    modified_ms: int


@dataclass(frozen=True, slots=True)
class Head:
    """One object with what was stored beside it. `locked_until_ms`: nobody can delete it before, as
    far as these credentials see it. `version`: its id where versions are kept."""

    size_bytes: int
    modified_ms: int
    metadata: Mapping[str, str]
    locked_until_ms: int | None = None
    version: str | None = None


class Storage(Protocol):
    """One destination, for any thread. `head`, `get` and `delete` take the name of an object, or of
    a version as `former` tells it.

    Every call may raise StorageDenied (credentials or rights) and StorageUnavailable (no or no
    useful answer, after retries), and UsageError for a name that is_object_name() refuses.
    """

    @property
    def name(self) -> str:
        """As configured, `near` for example."""

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: Progress = no_progress,
    ) -> None:
        """Stores a whole file or nothing; an object of that name is replaced. Keys of `metadata`
        are lower case, keys and values ASCII, 2 KB together. FileFault: `source` is unreadable."""

    def put_bytes(self, name: str, data: bytes) -> None:
        """Stores a small object whole or not at all, with one request whose digest the destination
        compares. The same bytes may come twice, as after an answer that was lost."""

    def get(self, name: str, sink: BinaryIO, progress: Progress = no_progress) -> None:
        """Writes the object's bytes, as they are stored. ObjectMissing."""

    def read_start(self, name: str, size_bytes: int) -> bytes:
        """Return the first bytes of an object, or all of a shorter one. Raises ObjectMissing."""

    def head(self, name: str) -> Head:
        """Size, time and metadata. ObjectMissing."""

    def has_versions(self) -> bool | None:
        """Whether what is deleted or replaced can be brought back; None: it does not tell."""

    def sees_locks(self, name: str) -> bool | None:
        """Whether head() tells of an object with versions until when it is locked; None: these
        credentials do not even say whether the destination locks anything."""

    def list(self, after: str = "") -> Iterator[Listed]:
        """Every object right under the destination's prefix, ours or not, in the order of names;
        only those behind `after`. Who stops early has asked for no more than a thousand too many.

        Not what lies in a folder below, nor what has a name that no object of ours could have.
        """

    def former(self, after: str = "") -> Iterator[Listed]:
        """The versions that are hidden, because the object was deleted or stored anew: its name,
        VERSION and an id. Nothing where none are kept. Only names that sort after `after`."""

    def delete(self, name: str) -> None:
        """Returns when there is no such object, also when there was none."""
