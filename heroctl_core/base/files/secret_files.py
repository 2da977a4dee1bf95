"""Read files that each contain one secret: a key, token, password or URL with credentials.

Such files come from editors, shells, password managers and container engines, and this module
defines the single rule for interpreting them. It must not depend on what a secret is used for.

A file must have mode 600. Two kinds are exempt, because the operator cannot change their mode: a
systemd credential, and a root-owned file on a read-only tmpfs, such as a Kubernetes or Swarm
secret. UTF-16 is accepted, and surrounding quotes or invisible characters are reported.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from ... import limits
from ...errors import FileFault
from ..hidden_values import HiddenBytes, HiddenText
from ..redaction import HIDDEN, looks_like_path
from ..text import TextParseError, decode, find_character_error
from .mounts import is_accessible_to_others
from .private_files import read_private_file

_QUOTES: Final = ("'", '"', "`")
_configured_paths: Final[set[Path]] = set()


def register_configured_path(path: Path | str) -> None:
    """Record that a configuration names this secret file, so a credential may stand in for it."""
    _configured_paths.add(Path(path).absolute())


def resolve_credential_path(path: Path | str) -> Path:
    """Return the systemd credential with the base name of a configured `path`, or else `path`.

    A file that a command, a client or an argument names is always read as given.
    A credential that is just an empty line is ignored. The systemd unit passes one when the file
    does not exist.
    """
    directory = _find_credentials_dir()
    if directory is not None and Path(path).absolute() in _configured_paths:
        credential = directory / Path(path).name
        if credential.is_file() and credential.stat().st_size > 1:
            return credential
    return Path(path)


def is_secret_file_exposed(path: Path | str) -> bool:
    """Check whether other users can read the secret file that `path` resolves to.

    Return False if the file is inaccessible. The code that needs the file reports that error.
    """
    resolved = resolve_credential_path(path)
    try:
        return resolved.parent != _find_credentials_dir() and is_accessible_to_others(
            resolved, resolved.stat()
        )
    except OSError:
        return False


def read_bytes(path: Path | str, *, max_bytes: int = limits.KEY_FILE_BYTES) -> bytes:
    """Return the raw content of a secret file, or raise FileFault if others can read it."""
    resolved = resolve_credential_path(path)
    # The credentials directory is private itself, and systemd chooses the mode of its files.
    is_credential = resolved.parent == _find_credentials_dir()
    check_is_path_not_secret(path, resolved)
    return read_private_file(resolved, max_bytes=max_bytes, any_mode=is_credential)


def check_is_path_not_secret(given: Path | str, resolved: Path | None = None) -> None:
    """Raise FileFault, without quoting `given`, if it may be a secret instead of a file name."""
    if not (os.path.lexists(resolved or given) or looks_like_path(given)):
        raise FileFault(
            f"{HIDDEN}: no such file or directory",
            hint="pass the path of a file that contains the secret, not the secret itself",
        )


def read_secret(path: Path | str, *, allow_any_text: bool = False) -> str:
    """Read a secret from a file, without any byte order mark or surrounding whitespace.

    Set `allow_any_text` for a secret such as a user-chosen password, in which quotes and invisible
    characters are legitimate.

    Raises:
        FileFault: Other users can read the file, it is empty, or the secret is enclosed in quotes
            or contains invisible characters. The message never quotes the secret.
    """
    return parse_secret(read_bytes(path), str(path), allow_any_text=allow_any_text)


def parse_secret(data: bytes, name: str, *, allow_any_text: bool = False) -> str:
    """Extract a secret from file content as `read_secret` does. Errors refer to it as `name`."""
    data = HiddenBytes(data)
    try:
        text = HiddenText(decode(data).strip())
    except TextParseError:
        raise FileFault(f"{name} is not valid text", hint="save it as UTF-8") from None
    if not text:
        raise FileFault(f"{name} is empty", hint="write the secret to it, or specify another file")
    problem = None if allow_any_text else find_paste_error(text)
    if problem is not None:
        raise FileFault(f"{name} {problem}")
    return str(text)


def find_paste_error(text: str) -> str | None:
    """Describe quotes or stray characters that were pasted along with a secret, if any."""
    if len(text) > 1 and text[0] == text[-1] and text[0] in _QUOTES:
        return "has quotes around the secret: remove them"
    return find_character_error(" ".join(text.split()))


def _find_credentials_dir() -> Path | None:
    directory = os.environ.get("CREDENTIALS_DIRECTORY")
    return Path(directory) if directory else None
