"""Load the standard AWS credentials once for all the S3 clients of a process.

An MFA code works only once, and a `credential_process` may ask questions too. The clients therefore
share one botocore credentials object, which renews itself in one thread while the others wait.

A role without MFA is the exception. Each region assumes it through its own STS endpoint, so that an
outage in one region does not stop the backups to another.
"""

from __future__ import annotations

import getpass
import threading
from contextlib import nullcontext, suppress
from typing import Any, Final

from botocore import exceptions as boto
from botocore.credentials import create_credential_resolver

from ...base.portable import after_fork_in_child, owns_terminal, wait_for_piped_input
from .watchdog import pause_watchdogs

# botocore does not check the output of a credential process or a container agent.
_INVALID_DATA_ERRORS: Final = (ValueError, KeyError, AttributeError, TypeError)
# How long a script may take to pipe an MFA code to a command that has no terminal.
_PIPED_CODE_TIMEOUT_S: Final = 5.0


class CredentialFailure(Exception):
    """The standard AWS credentials could not be fetched or renewed, because of `cause`."""

    def __init__(self, cause: Exception, *, needs_mfa: bool = False) -> None:
        super().__init__()
        self.cause = cause
        self.needs_mfa = needs_mfa


class StandardCredentials:
    """A botocore credential provider that names its failures. Thread-safe."""

    def __init__(self, core: Any, region: str, sources: object) -> None:
        """Find the credentials of the botocore session `core`, or raise CredentialFailure."""
        self.sources = sources
        self.needs_mfa = False
        self.is_discarded = False
        self._last_error: Exception | None = None
        resolver = create_credential_resolver(core, region_name=region)
        resolver.get_provider("assume-role")._prompter = self._ask_for_mfa_code
        try:
            with pause_watchdogs() if owns_terminal() else nullcontext():
                self._credentials = resolver.load_credentials()
        except (boto.BotoCoreError, OSError, *_INVALID_DATA_ERRORS) as error:
            raise CredentialFailure(error) from error
        if self._credentials is None:
            self.is_discarded = True  # The next client must search again.
        else:
            self._fetch = self._credentials.get_frozen_credentials
            self._credentials.get_frozen_credentials = self._fetch_or_raise
        is_role = getattr(self._credentials, "method", "").startswith("assume-role")
        has_mfa = any("mfa_serial" in each for each in core.full_config["profiles"].values())
        # With MFA, the first destination chooses the region for all, so that one code is enough.
        self.region = region if is_role and not has_mfa else None  # None suits every region.

    def load_credentials(self) -> Any:
        return self._credentials

    def _fetch_or_raise(self) -> object:
        """Return the current key. botocore calls this while it signs a request.

        Each source fails with other exceptions. Unmarked, they would end in a traceback, or a
        denial by STS would pass for the bucket's.
        """
        try:
            return self._fetch()
        except Exception as error:
            # botocore asks for only one code, and then hides why that attempt failed.
            if not (self._last_error and isinstance(error, boto.RefreshWithMFAUnsupportedError)):
                self._last_error = error
            raise CredentialFailure(self._last_error, needs_mfa=self.needs_mfa) from error

    def _ask_for_mfa_code(self, prompt: str) -> str:
        self.needs_mfa = True
        with pause_watchdogs(), suppress(EOFError):
            # Otherwise getpass would wait on a server's stdin, or suspend a background process.
            if owns_terminal() or wait_for_piped_input(_PIPED_CODE_TIMEOUT_S):
                return getpass.getpass(prompt).strip()
        if owns_terminal():
            raise OSError("no MFA code was entered")
        raise OSError("the profile needs an MFA code, but there is no terminal to ask for it")


class _CredentialCache:
    """The credentials that this process has loaded. Thread-safe."""

    def __init__(self) -> None:
        self._reset()
        after_fork_in_child(self._reset)  # Another thread may have held the lock.

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._loaded: list[StandardCredentials] = []

    def load(self, core: Any, region: str, sources: object) -> StandardCredentials:
        """Return the credentials for `region`, which are loaded again if `sources` has changed."""
        with self._lock:
            self._loaded = [
                each for each in self._loaded if each.sources == sources and not each.is_discarded
            ]
            found = next((each for each in self._loaded if each.region in (None, region)), None)
            if found is None:
                found = StandardCredentials(core, region, sources)
                self._loaded.append(found)
            return found


CREDENTIAL_CACHE: Final = _CredentialCache()
