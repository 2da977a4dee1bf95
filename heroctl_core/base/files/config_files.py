"""Keep the configuration file of another program current: write it, check it, and reload."""

from __future__ import annotations

import io
import os
import signal
import stat
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ...errors import FileFault, HeroctlError
from .. import portable
from ..redaction import redact
from ..user import find_temp_dir
from .atomic import AtomicFile, is_descriptor_link, write_atomic
from .os_errors import wrap_os_errors

_OUTPUT_BYTES: Final = 300


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A file that is replaced atomically, and only if it differs. Not thread-safe.

    Attributes:
        path: The file. If it is a link, the link stays and its target is written.
        mode: The permissions, or None to keep those of an existing file.
        owner: The user id and the group id. For -1, that of an existing file is kept if possible.
        default_mode: If `mode` is None, the permissions of a new file, and of one whose old
            permissions would give other users more.
        check: A function that receives the path of the new file, and raises to keep the old one.
        reload: A function that makes the program read the file, and raises if that fails.
    """

    path: Path
    mode: int | None = None
    owner: tuple[int, int] = (-1, -1)
    default_mode: int = 0o600
    check: Callable[[Path], object] | None = None
    reload: Callable[[], object] | None = None

    def write(self, content: bytes) -> bool:
        """Replace the file unless it has this content, mode and owner. Return whether it did."""
        with wrap_os_errors(self.path):
            target = self._follow_link()
            old = target.stat() if target.is_file() else None
            old_mode = stat.S_IMODE(old.st_mode) if old else self.default_mode
            mode = old_mode if self.mode is None else self.mode
            old_owner = (old.st_uid, old.st_gid) if old else (-1, -1)
            is_owned = all(new in (-1, now) for new, now in zip(self.owner, old_owner, strict=True))
            if old and is_owned and mode == old_mode and target.read_bytes() == content:
                return False
            if self.mode is None and mode & stat.S_IRWXO & ~self.default_mode:
                mode = self.default_mode
            file = AtomicFile(target, mode=mode)
            # A pattern such as `include conf.d/*` must not load an unchecked or abandoned file.
            file.partial = file.partial.with_name(f".{file.partial.name}")
            with file:
                if old and mode == old_mode:  # Only the owner may set an ACL, so this comes first.
                    portable.copy_acl(target, file.fd)
                file.keep_owner()
                if not portable.IS_WINDOWS:
                    os.fchown(file.fd, *self.owner)
                file.write(content)
                if self.check:
                    self.check(file.partial)
                if self.reload:
                    write_atomic(self._reload_marker, b"")
        return True

    def reload_if_due(self, *, force: bool = False) -> None:
        """Reload if no reload has succeeded since the last write, even by an earlier process."""
        if self.reload and (force or self._reload_marker.exists()):
            self.reload()
            with wrap_os_errors(self._reload_marker):
                self._reload_marker.unlink(missing_ok=True)

    @property
    def _reload_marker(self) -> Path:
        # The name is hidden, so that a pattern such as `include conf.d/*` does not match it.
        return self.path.with_name(f".{self.path.name}.reload")

    def _follow_link(self) -> Path:
        """Return the file to write. Only a link of this user or of root is followed."""
        if not self.path.is_symlink() or is_descriptor_link(self.path):
            return self.path
        if not portable.IS_WINDOWS and self.path.lstat().st_uid not in (0, os.geteuid()):
            raise FileFault(f"{self.path} is another user's link", hint="name its target instead")
        return Path(os.path.realpath(self.path))


def run_command(command: Sequence[str], *, timeout_s: float, show_output: bool = False) -> None:
    """Run a command without input, and wait for it.

    Args:
        command: The program and its arguments.
        timeout_s: The time after which the command and its process group are killed.
        show_output: Send the output to standard error, instead of quoting its end in an error.

    Raises:
        HeroctlError: The command could not start, timed out or failed.
    """
    _run(command, command[0], timeout_s, show_output=show_output, shell=False)


def run_shell_command(command: str, name: str, *, timeout_s: float) -> None:
    """Run a line in /bin/sh, or cmd.exe on Windows, and show its output. Errors call it `name`."""
    _run(command, name, timeout_s, show_output=True, shell=True)  # noqa: S604


def _run(
    command: Sequence[str], name: str, timeout_s: float, *, show_output: bool, shell: bool
) -> None:
    with (
        wrap_os_errors(name),
        # A pipe would stay open for as long as a daemon that the command has started.
        io.BytesIO() if show_output else tempfile.TemporaryFile(dir=find_temp_dir()) as output,
    ):
        process = subprocess.Popen(
            command,
            shell=shell,
            stdin=subprocess.DEVNULL,
            stdout=2 if show_output else output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            code = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise HeroctlError(f"{name} did not finish within {timeout_s:g} s") from None
        finally:
            if process.poll() is None:
                if not portable.IS_WINDOWS:
                    portable.signal_group(process.pid, signal.SIGKILL)
                process.kill()
                process.wait()
        if code:
            # Read more than is shown, to recognize a secret that the limit would cut.
            output.seek(max(0, output.seek(0, os.SEEK_END) - 2 * _OUTPUT_BYTES))
            text = redact(output.read().decode(errors="replace"))[-_OUTPUT_BYTES:].strip()
            text = text.split("\nError: ", 1)[-1]  # Caddy prints lines of its JSON log first.
            raise HeroctlError(f"{name} exited with code {code}{text and ': '}{text}")
