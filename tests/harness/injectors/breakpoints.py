"""Hold a forked HeroCtl process after a function call, so that a test can act at that moment."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.harness.operators.operated_site import OperatedSite
from tests.harness.polling import wait


class Breakpoint:
    """A pause after call number `call` of a function, in the processes that start from now on."""

    def __init__(self, site: OperatedSite, function: str, *, call: int = 1) -> None:
        self._function = pkgutil.resolve_name(function)
        self._call = call
        self._calls_file = site.directory / f"{function}.calls"
        self._release_file = site.directory / f"{function}.released"
        self._calls_file.touch()
        site.constants[function] = self._call_and_pause

    def wait_until_reached(self) -> None:
        """Wait until a process is held."""
        wait(lambda: self._calls_file.stat().st_size >= self._call)

    def release(self) -> None:
        """Let the process continue."""
        self._release_file.touch()

    @contextmanager
    def interleave(self, action: Callable[[], object]) -> Iterator[None]:
        """Run `action` while the process is held, which must happen during the block."""

        def act_and_release() -> None:
            try:
                self.wait_until_reached()
                action()
            finally:
                self.release()

        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(act_and_release)
            yield
            future.result()

    def _call_and_pause(self, *arguments: object, **options: object) -> object:
        result = self._function(*arguments, **options)
        with self._calls_file.open("ab", buffering=0) as calls:
            calls.write(b".")
            if calls.tell() == self._call:
                wait(self._release_file.exists)
        return result
