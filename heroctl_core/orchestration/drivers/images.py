"""Resolve the tag of a job's image to digests, and delete the images that this agent has pulled.

One image can have several digests, such as that of its platform and that of the list of all
platforms. The engines do not say which of them a registry serves, so all are tried.
"""

from __future__ import annotations

import hashlib
import json
import logging
import re
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from .engine import PARSE_ERRORS, ContainerEngine
from .interface import DriverError, InstanceConfig

# An image that was built here has no host in its name, or Podman's `localhost`.
_REGISTRY_HOST: Final = re.compile(r"[^/]*[.:][^/]*/")

log = logging.getLogger("heroctl.agent")


class _Image(NamedTuple):
    id: str
    has_tags: bool
    digests: tuple[str, ...]
    names_registry: bool


class ImageStore:
    """An engine's images. `directory` marks those that were pulled; others may be the only copy."""

    def __init__(self, directory: Path, engine: ContainerEngine) -> None:
        self._directory = directory
        self._engine = engine

    def provide(self, config: InstanceConfig) -> tuple[str, ...]:
        """Make an instance's image available, and return its digests, starting with a local one.

        There are none for an image that did not come from a registry, or that the spec pins itself.
        """
        if config.image_digests:
            return self._provide_pinned(config)
        name = config.image
        timeout_s = config.version.spec.update.deadline_s
        local = self._find(name)
        if local is not None and "@" in name:
            return ()
        if local is None or self._get_marker(name).exists():
            image = self._pull(name, timeout_s, local)
            self._mark(name)
        elif not local.names_registry:
            return ()  # A pull could replace it with a stranger's image of the same name.
        else:
            try:
                image = self._pull(name, timeout_s / 2, local)
            except DriverError as error:  # It may have been built or loaded here.
                log.info("using this machine's own image %s: %s", name, error)
                return ()
        digests = () if "@" in name else image.digests
        return tuple(digest for digest in digests if self._find(_build_name(config, digest)))

    def release(self, name: str, *, keep_tagged: bool = False) -> None:
        """Delete the image with this name or id, if this agent has pulled it."""
        if not (marker := self._get_marker(name)).exists():
            return
        try:
            if (image := self._find(name)) is not None:
                if keep_tagged and image.has_tags:
                    return
                self._engine.run("rmi", name)
        except DriverError as error:
            log.info("keeping the image %s: %s", name, error)
        else:
            marker.unlink(missing_ok=True)

    def _provide_pinned(self, config: InstanceConfig) -> tuple[str, ...]:
        names = {digest: _build_name(config, digest) for digest in config.image_digests}
        if present := tuple(digest for digest, name in names.items() if self._find(name)):
            return present
        errors = []
        for digest, name in names.items():
            try:
                self._pull(name, config.version.spec.update.deadline_s, None)
            except DriverError as error:
                errors.append(error)
            else:
                return (digest,)
        raise errors[0]

    def _pull(self, name: str, timeout_s: float, previous: _Image | None) -> _Image:
        self._engine.run("pull", "--quiet", name, timeout_s=timeout_s)
        if (image := self._find(name)) is None:
            raise DriverError(f"{self._engine.name} cannot find {name} after pulling it")
        if previous is None or previous.id != image.id:
            self._mark(image.id)
        return image

    def _find(self, name: str) -> _Image | None:
        try:
            output = self._engine.run("image", "inspect", name)
        except DriverError:
            return None
        try:
            (document,) = json.loads(output)
            sources = [item.partition("@") for item in document.get("RepoDigests") or ()]
            # Podman's `Digest` is the one that the tag had, which suits every platform.
            digests = [document.get("Digest"), *(digest for _, _, digest in sources)]
            return _Image(
                document["Id"],
                any("@" not in tag for tag in document.get("RepoTags") or ()),
                tuple(dict.fromkeys(filter(None, digests))),
                any(_REGISTRY_HOST.match(repository) for repository, _, _ in sources),
            )
        except PARSE_ERRORS:
            raise DriverError(f"{self._engine.name} image inspect: unexpected output") from None

    def _mark(self, name: str) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        self._get_marker(name).touch()

    def _get_marker(self, name: str) -> Path:
        return self._directory / hashlib.sha256(name.encode()).hexdigest()


def _build_name(config: InstanceConfig, digest: str) -> str:
    return replace(config, image_digests=(digest,)).image
