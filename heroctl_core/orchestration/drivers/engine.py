"""Call the command line of Podman or Docker."""

from __future__ import annotations

import json
import os
import posixpath
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from .interface import DriverError

ENGINE_TIMEOUT_S: Final = 60.0
PARSE_ERRORS: Final = (AttributeError, KeyError, TypeError, ValueError)


@dataclass(frozen=True, slots=True)
class ContainerEngine:
    """The command `name`, which is `podman` or `docker`. Every failure raises DriverError."""

    name: str

    def run(self, *arguments: str, stdin: str = "", timeout_s: float = ENGINE_TIMEOUT_S) -> str:
        """Run a command that must succeed, and return its output."""
        result = self.execute(arguments, timeout_s, stdin=stdin.encode())
        _check_results(result)
        return result.stdout.decode(errors="replace")

    def pipe(self, producer: Sequence[str], consumer: Sequence[str], timeout_s: float) -> None:
        """Run two commands that must succeed, and pass the output of the first to the second."""
        read_fd, write_fd = os.pipe()
        with ThreadPoolExecutor(1) as pool:
            produced = pool.submit(self.execute, producer, timeout_s, stdout=write_fd)
            produced.add_done_callback(lambda _: os.close(write_fd))
            try:
                consumed = self.execute(consumer, timeout_s, stdin=read_fd)
            finally:
                os.close(read_fd)
        _check_results(produced.result(), consumed)

    def execute(
        self,
        arguments: Sequence[str],
        timeout_s: float,
        *,
        stdin: bytes | int = b"",
        stdout: int = subprocess.PIPE,
        stderr: int = subprocess.PIPE,
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command without checking its exit code. `stdin` is data or a file descriptor."""
        action = f"{self.name} {arguments[0]}"
        env = {name: value for name, value in os.environ.items() if not name.startswith("HEROCTL_")}
        try:
            return subprocess.run(
                [self.name, *arguments],
                input=stdin if isinstance(stdin, bytes) else None,
                stdin=stdin if isinstance(stdin, int) else None,
                stdout=stdout,
                stderr=stderr,
                env=env,
                timeout=timeout_s,
                check=False,
                start_new_session=True,  # Ctrl-C must not interrupt the engine halfway.
            )
        except subprocess.TimeoutExpired:
            raise DriverError(f"{action} did not finish within {timeout_s:g} s") from None
        except OSError as error:
            raise DriverError(f"{action}: {error.strerror}") from error

    def list_volumes(self) -> list[str]:
        return self.run("volume", "ls", "--quiet").split()

    def list_image_volumes(self, image: str) -> set[str]:
        output = self.run("image", "inspect", image)
        try:
            (document,) = json.loads(output)
            return set(map(normalize_path, (document.get("Config") or {}).get("Volumes") or ()))
        except PARSE_ERRORS:
            raise DriverError(f"{self.name} image inspect: unexpected output") from None


def normalize_path(path: str) -> str:
    """Return a path in a container as a job's spec would write it."""
    return posixpath.normpath("/" + path.lstrip("/"))


def _check_results(*results: subprocess.CompletedProcess[bytes]) -> None:
    if failures := [_describe_failure(result) for result in results if result.returncode]:
        raise DriverError("; ".join(failures))


def _describe_failure(result: subprocess.CompletedProcess[bytes]) -> str:
    # Docker gives the reason first, and then a summary that names only the container.
    lines = result.stderr.decode(errors="replace").strip().splitlines()
    first = next((index for index, line in enumerate(lines) if line.startswith("Error")), 0)
    reason = "; ".join(line.removeprefix("Error: ") for line in lines[first:] if line)
    return f"{' '.join(result.args[:2])}: {reason or f'code {result.returncode}'}"
