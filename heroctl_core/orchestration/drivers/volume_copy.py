"""Copy a directory from one volume of a container engine into another, with its owners.

The image needs no tools for this. The job must be down, so that its files and links cannot change.
"""

from __future__ import annotations

import os
import posixpath
import re
from typing import Final

from .engine import ContainerEngine
from .interface import DriverError, InstanceConfig

_MOUNT: Final = "/heroctl-copy"
_MISSING_IN_DOCKER: Final = re.compile(r"No such container:path|Could not find the file")
# A link that the job has created could lead to the host's files.
_COPY_SCRIPT: Final = """cd -P "$1"; expected="$PWD/$2"
[ -e "$expected" ] || [ -L "$expected" ] || exit 0
cd -P "$expected"
[ "$PWD" = "$expected" ] || { echo "replace the link in $expected with a directory" >&2; exit 1; }
exec cp -a . "$3"
"""


def copy_directory(
    engine: ContainerEngine, config: InstanceConfig, source: str, directory: str, target: str
) -> None:
    """Replace the volume `target` with `directory` of the volume `source`, if that exists."""
    is_docker = engine.run("--version").startswith("Docker")  # `docker` may be a link to Podman.
    copy = _copy_with_docker if is_docker else _copy_with_podman
    try:
        copy(engine, config, source, directory, target)
    except DriverError as error:
        raise DriverError(
            f"cannot copy {directory} from the volume {source} into the image's new volume, "
            f"which needs disk space and must end within update.deadline_s: {error.message}"
        ) from error


def _copy_with_podman(
    engine: ContainerEngine, config: InstanceConfig, source: str, directory: str, target: str
) -> None:
    """Copy within Podman's storage, because `podman cp` does not preserve owners."""
    _create_empty_volume(engine, target)
    source_root, target_root = (
        engine.run("volume", "inspect", "--format={{.Mountpoint}}", volume).strip()
        for volume in (source, target)
    )
    arguments = ("-ec", _COPY_SCRIPT, "sh", source_root, directory, target_root)
    if os.geteuid() == 0:  # Podman refuses `unshare` for root.
        ContainerEngine("sh").run(*arguments, timeout_s=config.version.spec.update.deadline_s)
    else:
        engine.run("unshare", "sh", *arguments, timeout_s=config.version.spec.update.deadline_s)


def _copy_with_docker(
    engine: ContainerEngine, config: InstanceConfig, source: str, directory: str, target: str
) -> None:
    """Copy between two containers that never start, because only root can read Docker's storage."""
    reader = f"{target}.from"
    writer = f"{target}.to"
    image = config.image
    target_path = f"{_MOUNT}/{posixpath.basename(directory)}"
    _remove_containers(engine, reader, writer)  # An earlier copy may have been interrupted.
    _create_empty_volume(engine, target)
    try:
        engine.run("create", f"--name={reader}", f"--volume={source}:{_MOUNT}", image, "true")
        engine.run("create", f"--name={writer}", f"--volume={target}:{target_path}", image, "true")
        export = ("cp", f"{reader}:{_MOUNT}/{directory}", "-")
        engine.pipe(
            export, ("cp", "-", f"{writer}:{_MOUNT}"), config.version.spec.update.deadline_s
        )
    except DriverError as error:
        if not _MISSING_IN_DOCKER.search(error.message):
            raise
    finally:
        _remove_containers(engine, reader, writer)


def _create_empty_volume(engine: ContainerEngine, name: str) -> None:
    if name in engine.list_volumes():
        engine.run("volume", "rm", name)
    engine.run("volume", "create", name)


def _remove_containers(engine: ContainerEngine, *names: str) -> None:
    """Remove containers and their image's volumes. Docker keeps those that were mounted by name."""
    if existing := set(names) & set(engine.run("ps", "--all", "--format={{.Names}}").split()):
        engine.run("rm", "--volumes", *existing)
