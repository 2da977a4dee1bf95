"""The file DATA_DIR/hooks/data-NAME, which says to which restore a service's own data belongs."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Final

from ...base.deferred import dataclass
from ...base.files.atomic import create_directory
from ...base.files.os_errors import wrap_os_errors
from ...errors import Damaged
from ...state.extensions import is_extension_name
from .identity import read_json, write_json

HOOKS_DIRECTORY: Final = "hooks"
_PREFIX: Final = "data-"


@dataclass(frozen=True, slots=True)
class DataMarker:
    """What a member knows about the data of one `SnapshotHooks`.

    Attributes:
        restored: The revision of the restore to which the data belongs, or 0 if there was none. It
            is None if the member started empty, or a load has not finished.
        has_survivor_data: Whether that restore was a forced bootstrap, and the data is that of its
            survivor.
        is_set_aside: Whether the unfinished load has already kept the data that it replaces.
        on_disk: Whether the data survives a restart.
    """

    restored: int | None = None
    has_survivor_data: bool = False
    is_set_aside: bool = False
    on_disk: bool = True

    def restart(self) -> DataMarker:
        """Return the marker that holds in the next process."""
        return self if self.on_disk else DataMarker(on_disk=False)

    def is_continued_by(self, continues: int | None) -> bool:
        """Check whether a restore keeps this data, given the `continues` of its receipt."""
        return continues is not None and self.restored == continues


def read_data_marker(data_dir: Path, name: str) -> DataMarker | None:
    """Return an extension's marker, or None if the node has never run with its hooks.

    An empty or damaged file causes a load, which first keeps the data that is on disk.
    """
    file = get_marker_path(data_dir, name)
    with wrap_os_errors(file):
        if not file.exists():
            return None
    try:
        fields = read_json(file)
        return DataMarker(**{key: fields[key] for key in asdict(DataMarker())})
    except (Damaged, KeyError):
        return DataMarker()


def write_data_marker(data_dir: Path, name: str, marker: DataMarker) -> None:
    """Store an extension's marker durably."""
    create_directory(data_dir / HOOKS_DIRECTORY)
    write_json(get_marker_path(data_dir, name), asdict(marker))


def list_markers_of_stopped_node(data_dir: Path) -> dict[str, DataMarker | None]:
    """Return the markers with which the node would start, by extension."""
    with wrap_os_errors(data_dir):
        files = list((data_dir / HOOKS_DIRECTORY).glob(f"{_PREFIX}*"))
    names = filter(is_extension_name, (file.name.removeprefix(_PREFIX) for file in files))
    markers = {name: read_data_marker(data_dir, name) for name in names}
    return {name: marker and marker.restart() for name, marker in markers.items()}


def get_marker_path(data_dir: Path, name: str) -> Path:
    return data_dir / HOOKS_DIRECTORY / f"{_PREFIX}{name}"
