"""Retire a node's generated key once it has been given a key file.

Otherwise a copy of the data directory would reveal every secret without that file. The plain key is
deleted last, when nothing needs it any longer, so a kill at any instant loses no secret. The next
start finds the remaining steps from the keyring and the files.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...base.codec import unpack
from ...crypto.keys import list_key_ids
from ...crypto.sealed import read_wrapping_key_id
from ...errors import HeroctlError
from ...state.secrets import KEYRING_KEY
from .generated import wrap_generated_keys

if TYPE_CHECKING:
    from ...services.catalogue import Catalogue
    from ...services.rotation import Rotation
    from .loading import NodeKeys

log: Final = logging.getLogger("heroctl.keyring")


class GeneratedKeyRetirement:
    """The move of one node from its generated key to the configured one. Thread-safe."""

    def __init__(
        self,
        keys: NodeKeys,
        catalogue: Catalogue,
        rotation: Rotation,
        data_dir: Path,
        can_write: Callable[[], bool],
    ) -> None:
        self._keys = keys
        self._catalogue = catalogue
        self._rotation = rotation
        self._data_dir = data_dir
        self._can_write = can_write
        self._lock = threading.Lock()
        self._wrapped_by: str | None = None  # The key with which this process has finished.

    def advance(self) -> None:
        """Encrypt the secrets again if necessary, and keep the generated key only wrapped."""
        keys = self._keys
        with self._lock:
            wrapping = keys.wrapping
            if not keys.generated or wrapping.key_id == self._wrapped_by or not self._can_write():
                return
            generated_ids = list_key_ids(keys.generated)
            if wrapping.key_id in generated_ids:
                return  # The key file is a kit, and the change to its newest key is unfinished.
            row = self._catalogue.view().get("keyring", KEYRING_KEY)
            if row is not None and read_wrapping_key_id(unpack(row)["wrapped"]) in generated_ids:
                # An earlier copy of the directory reveals the data key, so it is replaced too.
                self._rotation._replace_data_key()
                log.info("the secrets are encrypted again, for key %s", wrapping.key_id)
            self._rotation._reencrypt_now()
            self._rotation._reseal_shared_config()
            wrap_generated_keys(self._data_dir, keys.generated, wrapping)
            self._wrapped_by = wrapping.key_id

    def advance_at_start(self) -> None:
        """Advance before `open` returns, because a script may end before any periodic task runs.

        A node that cannot write now still opens for reading, and its periodic task tries again.
        """
        try:
            self.advance()
        except HeroctlError as error:
            log.warning("the generated key in %s is still needed: %s", self._data_dir, error)
