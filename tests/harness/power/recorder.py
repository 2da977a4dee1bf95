"""Run commands under strace, and build a model of what they did to a directory."""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.harness.polling import DEADLINE_S

from .model import END, UMASK, DiskModel
from .states import build_tree, read_tree
from .trace import STRACE, read_calls


class Recorder:
    """A traced shell. What its commands print on stdout counts as reported to the user."""

    def __init__(self, shell: subprocess.Popen[str], directory: Path, model: DiskModel) -> None:
        self._shell = shell
        self._output = directory / "output"
        self._errors = directory / "errors"
        self.model = model  # It is complete only after the block of `record`.

    def run(self, command: Sequence[object]) -> None:
        """Run a command, which must succeed."""
        code = self._ask(f"{_join(command)} >>{_join([self._output])} 2>{_join([self._errors])}")
        assert code == "0", f"{command} exited with {code}: {self._errors.read_text()}"

    def report(self, line: str) -> None:
        """Note that the user has seen a success, such as that of a client's call."""
        self.run(["echo", line])

    @contextmanager
    def run_in_background(self, command: Sequence[object], log: Path) -> Iterator[None]:
        """Run a server during the block, and then stop it with SIGTERM."""
        self._ask(f"{{ {_join(command)} >{_join([log])} 2>&1 & }}")
        try:
            yield
        finally:
            code = self._ask("{ kill $!; wait $!; }")
        assert code == "0", log.read_text()

    def _ask(self, line: str) -> str:
        """Run a line in the shell, and return its exit code."""
        assert self._shell.stdin is not None and self._shell.stdout is not None
        print(f"{line} </dev/null; echo $?", file=self._shell.stdin, flush=True)
        return str(self._shell.stdout.readline().strip())


@contextmanager
def record(root: Path, env: Mapping[str, str] = os.environ) -> Iterator[Recorder]:
    """Yield a recorder for the directory `root`, which only its commands may change.

    The block fails if the model ends up different from the directory, because it missed a call.
    """
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name).resolve()
        trace = directory / "trace"
        model = DiskModel(root)
        with subprocess.Popen(
            [*STRACE, f"--output={trace}", "bash"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd="/",
            env=env,
            umask=UMASK,
        ) as shell:
            yield Recorder(shell, directory, model)
            shell.communicate(timeout=DEADLINE_S)
        model.replay(list(read_calls(trace)), directory / "output")
    modeled = build_tree(model, END, ())
    actual = read_tree(root)
    missed = {
        path: (modeled.get(path), actual.get(path))
        for path in modeled | actual
        if modeled.get(path) != actual.get(path)
    }
    assert not missed, f"the model differs from the directory: {missed}"


def _join(words: Sequence[object]) -> str:
    return shlex.join(map(str, words))
