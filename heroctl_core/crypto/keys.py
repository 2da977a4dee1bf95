"""Load, generate and use cluster keys.

The bytes of a key leave this module only as the content of a key file. Other modules ask the key to
wrap, unwrap or derive.

A key file also holds the keys that its key has replaced, each wrapped in a comment line. The loaded
key carries them, so that it opens everything that they encrypted.
"""

from __future__ import annotations

import base64
import hmac
import re
import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import ClassVar, Final, Never

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import (
    InvalidUnwrap,
    aes_key_unwrap,
    aes_key_wrap,
)

from ..base.deferred import LazyPattern
from ..base.files import secret_files
from ..base.files.atomic import write_atomic
from ..base.files.secret_files import find_paste_error, parse_secret
from ..base.formatting import shell_quote
from ..base.hidden_values import HiddenBytes, HiddenText, hide
from ..base.text import from_base64
from ..base.user import expand_own_home
from ..errors import FileFault, NoKey, UsageError
from . import recipients

KEY_BYTES: Final = 32
KEY_ID_BYTES: Final = 8
KIT_BYTES: Final = 1024 * 1024  # Each earlier key takes 71 bytes.
_ID_LABEL: Final = b"heroctl key id"
_PRIVATE_LABEL: Final = "heroctl recipient v1"
_EARLIER_LABEL: Final = "heroctl earlier key v1"
_EARLIER_PREFIX: Final = "earlier-key:"
_EARLIER_KEY: Final = LazyPattern(rf"{_EARLIER_PREFIX}(\S*)")
_HEX: Final = re.compile(r"[0-9a-fA-F]{64}")
_KEY_LINE: Final = LazyPattern(rf"\S{{43}}=|{_HEX.pattern}")
_COMMENT_LINE: Final = LazyPattern(r"^[ \t]*#.*", re.MULTILINE)
_KIT_TITLE: Final = LazyPattern(r"\S,[\s>]+key[\s>]+id[\s>]+(\w{16})")
_KEY_IN_TEXT: Final = LazyPattern(r"[A-Za-z0-9+/]{43}=")
_FORMAT_HINT: Final = (
    "the file must contain a whole recovery kit, or one line such as the output of: openssl rand "
    "-base64 32; if it held the key of an existing node, run: heroctl key install KIT"
)


class KeyUnwrapError(ValueError):
    """A wrapped key cannot be unwrapped: it is damaged, or another key wrapped it."""


def compute_key_id(key: bytes) -> bytes:
    """Return a key's public id: the first 8 bytes of HMAC-SHA256(key, "heroctl key id")."""
    return hmac.digest(key, _ID_LABEL, "sha256")[:KEY_ID_BYTES]


def derive_subkey(key: bytes, label: str) -> bytes:
    """Derive 32 bytes with unsalted HKDF-SHA256 (RFC 5869), using `label` as the info."""
    return HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=label.encode()).derive(key)


class BackupKey:
    """A 32-byte secret key that encrypts backups.

    The key is immutable, cannot be copied or pickled, and shows only its id when printed.

    Args:
        key: The 32 secret bytes.
        source: A description of where the key came from, for use in messages.

    Attributes:
        key_id: The public id of the key, in hexadecimal.
        source: A description of where the key came from.
        algorithm: The name of the key wrapping algorithm.

    Raises:
        ValueError: `key` is not 32 bytes long.
    """

    __slots__ = ("_earlier", "_key", "key_id", "source")

    _earlier: tuple[BackupKey, ...]  # The keys that this one has replaced, newest first.
    _key: bytes
    key_id: str
    source: str
    algorithm: ClassVar[str] = "AES-256-KW"

    def __init__(self, key: bytes, *, source: str = "") -> None:
        key = hide(key)
        if len(key) != KEY_BYTES:
            raise ValueError(f"a cluster key must have {KEY_BYTES} bytes, not {len(key)}")
        object.__setattr__(self, "_key", HiddenBytes(key))
        object.__setattr__(self, "_earlier", ())
        object.__setattr__(self, "key_id", compute_key_id(key).hex())
        object.__setattr__(self, "source", source)

    def wrap(self, file_key: bytes) -> bytes:
        """Encrypt another key with AES-256 key wrap (RFC 3394).

        Args:
            file_key: The 32-byte key to wrap.

        Returns:
            The 40-byte wrapped key.
        """
        return aes_key_wrap(self._key, file_key)

    @property
    def recipient(self) -> recipients.Recipient:
        """The public half of the key, with which other machines can encrypt but not decrypt."""
        public = recipients.derive_public_key(self.derive(_PRIVATE_LABEL))
        return recipients.Recipient(self.key_id, public)

    def unwrap(self, wrapped: bytes, algorithm: str = algorithm) -> bytes:
        """Decrypt a key that this key or its recipient wrapped.

        Args:
            wrapped: The wrapped key.
            algorithm: The algorithm that wrapped it: that of this class, or that of the recipient.

        Returns:
            The original key.

        Raises:
            ValueError: The wrapped key is damaged, or another key wrapped it.
        """
        try:
            if algorithm == recipients.Recipient.algorithm:
                return recipients.unwrap(HiddenBytes(self.derive(_PRIVATE_LABEL)), wrapped)
            return aes_key_unwrap(self._key, wrapped)
        except (InvalidUnwrap, ValueError) as error:
            raise KeyUnwrapError(
                "the wrapped key is damaged or was wrapped by another key"
            ) from error

    def derive(self, label: str) -> bytes:
        """Derive a subkey for one purpose with HKDF-SHA256.

        Args:
            label: A string that is unique to the purpose.

        Returns:
            The 32-byte subkey.
        """
        return derive_subkey(self._key, label)

    def __repr__(self) -> str:
        return f"BackupKey({self.key_id})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, BackupKey) and hmac.compare_digest(self._key, other._key)

    def __hash__(self) -> int:
        return hash(self.key_id)

    def __setattr__(self, name: str, value: object) -> Never:
        raise AttributeError(f"cannot set {name}: a cluster key is immutable")

    def __reduce_ex__(self, protocol: object) -> Never:
        raise TypeError("a cluster key cannot be pickled, to prevent storing it by accident")


def expand_keys(keys: Iterable[BackupKey]) -> list[BackupKey]:
    """Return each of `keys` followed by the keys that it has replaced, without duplicates."""
    return list(dict.fromkeys(each for key in keys for each in (key, *key._earlier)))


def list_key_ids(keys: Iterable[BackupKey]) -> list[str]:
    """Return the ids of `keys` and of the keys that they have replaced."""
    return [key.key_id for key in expand_keys(keys)]


def combine_keys(newest: BackupKey, earlier: Iterable[BackupKey]) -> BackupKey:
    """Return a copy of `newest` that carries exactly the keys of `earlier`."""
    combined = BackupKey(newest._key, source=newest.source)
    others = (BackupKey(k._key, source=k.source) for k in expand_keys(earlier) if k != newest)
    object.__setattr__(combined, "_earlier", tuple(others))
    return combined


def load_key_file(path: Path | str) -> BackupKey:
    """Load a key file written by `openssl rand -base64 32` or `-hex 32`, or raise NoKey."""
    return parse_key(read_key_file(path), str(path))


def read_key_file(path: Path | str) -> bytes:
    """Return the content of a key file or recovery kit, or raise NoKey."""
    try:
        return secret_files.read_bytes(path, max_bytes=KIT_BYTES)
    except FileFault as error:
        hint = error.hint
        if isinstance(error.__cause__, FileNotFoundError):  # A new key cannot decrypt old archives.
            hint = (
                "put the cluster key there; for a new cluster: "
                f"heroctl key generate {shell_quote(Path(path))}"
            )
        raise NoKey(f"key file {error.message}", hint=hint) from error


def parse_key(text: bytes, source: str) -> BackupKey:
    """Parse the content of a key file, or raise NoKey with a message that names `source`."""
    text = HiddenBytes(text)
    try:
        content = HiddenText(parse_secret(text, source, allow_any_text=True))
    except FileFault as error:
        raise NoKey(f"key file {error.message}", hint=_FORMAT_HINT) from error
    key = BackupKey(_decode_key(source, content), source=source)
    return combine_keys(key, [_unwrap_earlier_key(key, w) for w in _EARLIER_KEY.findall(content)])


def _unwrap_earlier_key(newest: BackupKey, wrapped: str) -> BackupKey:
    try:
        key = aes_key_unwrap(HiddenBytes(newest.derive(_EARLIER_LABEL)), from_base64(wrapped))
        return BackupKey(key, source=newest.source)
    except (InvalidUnwrap, ValueError) as error:
        raise NoKey(
            f"key file {newest.source}: an {_EARLIER_PREFIX} line is damaged or from another kit",
            hint="use another copy of the kit; without that line, older backups cannot be read",
        ) from error


def generate_key_file(path: Path | str) -> BackupKey:
    """Generate a random cluster key and write it to a new file with mode 0600.

    Args:
        path: The file to create.

    Returns:
        The new key.

    Raises:
        UsageError: The file already exists. A key is never overwritten.
        FileFault: The file cannot be written.
    """
    path = expand_own_home(path)
    key = generate_key(source=path)
    try:
        write_atomic(path, format_key_file(key), mode=0o600, overwrite=False)
    except UsageError as error:
        hint = "a key is never overwritten, because archives may need it: choose another name"
        raise UsageError(error.message, hint=hint) from error
    return key


def generate_key(*, source: str = "") -> BackupKey:
    """Return a new random key, which exists only in memory."""
    return BackupKey(secrets.token_bytes(KEY_BYTES), source=source)


def format_key_file(key: BackupKey, comment: str = "") -> bytes:
    """Return the content of a key file: `comment` as lines that start with #, then the secret."""
    wrapped = (aes_key_wrap(key.derive(_EARLIER_LABEL), each._key) for each in key._earlier)
    earlier = [_EARLIER_PREFIX + base64.b64encode(each).decode() for each in wrapped]
    head = "".join(f"# {line}".rstrip() + "\n" for line in (*comment.splitlines(), *earlier))
    return HiddenBytes(head.encode() + base64.b64encode(key._key) + b"\n")


def _strip_comments(path: str, text: str) -> str:
    """Return the line of a recovery kit that holds the key, or raise NoKey if it has other text."""
    lines = {
        number: HiddenText(line.strip())
        for number, line in enumerate(text.splitlines(), 1)
        if line.strip() and not _COMMENT_LINE.match(line)
    }
    hint = "the key must be on a line of its own, and every other line must start with #"
    if not lines:
        raise NoKey(f"key file {path} has only comments", hint=hint)
    key_number = next((n for n, line in lines.items() if _KEY_LINE.fullmatch(line)), max(lines))
    if others := lines.keys() - {key_number}:
        raise NoKey(
            f"key file {path}: line {min(others)} is neither a comment nor the key", hint=hint
        )
    return lines[key_number]


def _find_key_in_kit(text: str) -> bytes | None:
    """Return the key whose id the title of a recovery kit gives, or None.

    The id proves that it is the right key, so the kit may have been quoted or wrapped in a mail.
    """
    key_ids = set(_KIT_TITLE.findall(text))
    keys = map(base64.b64decode, _KEY_IN_TEXT.findall(text) if len(key_ids) == 1 else ())
    return next((key for key in keys if compute_key_id(key).hex() in key_ids), None)


def _decode_key(path: str, text: str) -> bytes:
    """Decode a base64 or hexadecimal key. Error messages must never quote the content."""
    if (key := _find_key_in_kit(text)) is not None:
        return key
    if _COMMENT_LINE.search(text):  # A recovery kit is a key file with comments.
        text = _strip_comments(path, text)
    if _HEX.fullmatch(text):  # Decoded as base64, these digits would have the wrong length.
        return bytes.fromhex(text)
    try:
        key = HiddenBytes(from_base64(text))
    except ValueError:  # Do not chain it: the decoder's frames hold the text.
        paste_error = find_paste_error(text)
        problem = "is not base64" if paste_error is None else f"is not base64, it {paste_error}"
        raise NoKey(f"key file {path} {problem}", hint=_FORMAT_HINT) from None
    if len(key) != KEY_BYTES:
        raise NoKey(
            f"key file {path} holds {len(key)} bytes, but a cluster key has {KEY_BYTES}",
            hint=_FORMAT_HINT,
        )
    return key
