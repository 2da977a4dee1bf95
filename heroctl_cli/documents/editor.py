"""A document as a file in the user's editor.

It may be a secret's: it is in a folder that only the user can open, and gone afterwards. Only what
was changed and could not be written is kept, and the error says where.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final

import click

from heroctl_core.base.formatting import as_last_argument, in_command
from heroctl_core.config.yaml_text import dump
from heroctl_core.errors import HeroctlError, UsageError

from ..terminal import output
from . import reading

_AT_ONCE_S: Final = 1  # nobody reads a text and closes it in less


class Text:
    """The document as a file, for as long as it is needed."""

    def __init__(self, found: dict[str, Any]) -> None:
        self._kind, self._name = found["kind"], found["name"]
        self._revision = found["meta"]["revision"]
        self._folder = Path(tempfile.mkdtemp(prefix="heroctl-"))  # mode 700
        self._path = self._folder / f"{self._kind}.yaml"
        self._before = dump({key: value for key, value in found.items() if key != "meta"})
        self._path.write_text(self._before, encoding="utf-8")

    def edited(self) -> reading.Document:
        """What the user made of it."""
        editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
        begin_s = time.monotonic()
        try:
            code = subprocess.run([*shlex.split(editor), self._path], check=False).returncode
        except (OSError, ValueError) as error:
            raise UsageError(f"the editor {editor!r} does not start", hint="set EDITOR") from error
        if code:
            raise HeroctlError(f"{editor} ended with {code}: nothing was written")
        if not self._is_changed() and time.monotonic() - begin_s < _AT_ONCE_S:
            _wait_for_window(editor)
        edited = reading.read([str(self._path)], kind=self._kind).documents
        if [document.name for document in edited] != [self._name]:
            raise UsageError(f"the text must be one document, of {self._kind} {self._name}")
        return edited[0]

    def __enter__(self) -> Text:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is None or not self._is_changed():
            shutil.rmtree(self._folder)
        elif isinstance(error, HeroctlError):
            error.hint = self._way_on(is_late=error.reason == "conflict")
        else:
            output.say(f"your text is kept in {self._path}")

    def _is_changed(self) -> bool:
        return self._path.exists() and self._path.read_text("utf-8", "replace") != self._before

    def _way_on(self, *, is_late: bool) -> str:
        """What to do with the text. Neither command can undo what somebody else has written."""
        group = click.get_current_context().parent
        command = group.command_path if group else "heroctl"
        if is_late:
            newest = f"{command} edit {as_last_argument(self._name)}"
            return f"your text is kept in {self._path}: take it over into the newest: {newest}"
        put = f"{command} put -f {in_command(self._path)} --expect {self._revision:d}"
        return f"your text is kept; when it is right: {put}"


def _wait_for_window(editor: str) -> None:
    """Until the user has saved the text, where an editor only opens a window and returns."""
    if sys.stdin.isatty():
        output.say(f"{editor} returned at once: press Enter when the text is saved")
        sys.stdin.readline()
    else:
        output.say(f"{editor} returned at once; one with a window must wait: EDITOR='code --wait'")
