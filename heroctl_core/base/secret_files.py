"""Files that hold one secret each: a key, a token, a password, an address with a secret in it.

People write them with editors, shells, password managers and container engines; here is the one
rule for what they mean. Must not know what a secret is for.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from .. import limits
from ..errors import FileFault
from .files import read_private
from .mounts import is_open_to_others
from .redaction import HIDDEN, looks_like_path
from .text import Unreadable, decode, typed_fault

_QUOTES: Final = ("'", '"', "`")


def credential_path(path: Path | str, environ: Mapping[str, str] | None = None) -> Path:
    """The file that systemd handed in under the same base name, else `path` itself; so also for an
    empty line, which our unit hands in when there was no file."""
    folder = _credentials(environ)
    if folder is not None:
        credential = folder / Path(path).name
        if credential.is_file() and credential.stat().st_size > 1:
            return credential
    return Path(path)


def is_exposed(path: Path | str) -> bool:
    """Whether others can read the file that is taken for `path`. False when it is out of reach:
    whoever needs the file says so."""
    found = credential_path(path)
    try:
        return found.parent != _credentials(None) and is_open_to_others(found, found.stat())
    except OSError:
        return False


def read_bytes(path: Path | str, environ: Mapping[str, str] | None = None) -> bytes:
    """The content of a secret file as it is; FileFault when others can read it."""
    found = credential_path(path, environ)
    # The folder of credentials is private itself, and its files have the mode that systemd gives.
    is_credential = found.parent == _credentials(environ)
    check_is_path(path, found)
    return read_private(found, max_bytes=limits.KEY_FILE_BYTES, any_mode=is_credential)


def check_is_path(given: Path | str, resolved: Path | None = None) -> None:
    """Raise FileFault, without quoting `given`, if it may be a secret instead of a file name."""
    if not (os.path.lexists(resolved or given) or looks_like_path(given)):
        raise FileFault(
            f"{HIDDEN}: no such file or directory",
            hint="give the path of a file that contains the secret, not the secret itself",
        )


def read_secret(path: Path | str, *, has_any_text: bool = False) -> str:
    """The secret in a file, without byte order mark and outer white space. FileFault when others
    can read it, it is empty, or has quotes around it or characters that nobody sees; these belong
    to the secret where it `has_any_text`, as a password that somebody chose. No message shows it.
    """
    return secret_in(read_bytes(path), str(path), has_any_text=has_any_text)


def secret_in(data: bytes, name: str, *, has_any_text: bool = False) -> str:
    """The same for the content of a file, or a copy of it, that messages call `name`."""
    try:
        text = decode(data).strip()
    except Unreadable:
        raise FileFault(f"{name} is no text", hint="save it as UTF-8") from None
    if not text:
        raise FileFault(f"{name} is empty", hint="put the secret into it, or name another file")
    fault = None if has_any_text else around(text)
    if fault is not None:
        raise FileFault(f"{name} {fault}")
    return text


def around(text: str) -> str | None:
    """What stands around or in a secret and is no part of it, or None."""
    if len(text) > 1 and text[0] == text[-1] and text[0] in _QUOTES:
        return "has quotes around the secret: remove them"
    return typed_fault(" ".join(text.split()))


def _credentials(environ: Mapping[str, str] | None) -> Path | None:
    """The folder of the credentials that systemd hands in."""
    folder = (os.environ if environ is None else environ).get("CREDENTIALS_DIRECTORY")
    return Path(folder) if folder else None
