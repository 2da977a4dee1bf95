"""Check the state after every restore or recovery that exits with 0.

Each violation starts with the property that it breaks:

- "lost write": without a permission to lose data, the state has every acknowledged write up to the
  requested point. The permissions are `--allow-older`, `--timeline` and naming a regular snapshot.
  `--latest` requests the end of the backups, unless it is forced. Any other point includes the
  node's own disk.
- "revived token": without `--revive-tokens`, a secret stays revoked if the node's disk or a
  reachable destination has its revocation.
- "needless revocation": a secret that nobody has revoked works, if the restored state has it.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from random import Random
from typing import Final

from heroctl_core import ControlPlane
from heroctl_core.base.codec import unpack
from heroctl_core.recovery.source.target_time import parse_target_time
from heroctl_core.state.permissions import TOKEN_PREFIX
from heroctl_core.state.view import View

from .site import SimulatedSite

EMERGENCY_FILE: Final = "emergency"  # The name of every snapshot without a quorum starts with it.
_TOKEN_NAMES: Final = ("ci", "contractor", "shop")


@dataclass(frozen=True, slots=True)
class _Write:
    revision: int
    time_ms: int


@dataclass(slots=True)
class _Secret:
    """A secret that a token has had.

    Attributes:
        revoked_revision: The revision that deleted or replaced it, or 0.
        buckets: The buckets that are known to have that revocation.
        witness: The first job that was written after it. A state with that job had the secret too.
    """

    name: str
    revoked_revision: int = 0
    buckets: set[str] = field(default_factory=set)
    witness: str = ""


def _list_secret_hashes(view: View) -> dict[str, bytes]:
    tokens = (unpack(row) for _, row in view.items("acl", TOKEN_PREFIX))
    return {token["name"]: token["secret_hash"] for token in tokens}


class RestoreRule:
    """The writes and revocations of one history, and what a restore must keep of them.

    Attributes:
        stored: The writes that a flush has reported as stored, and that nobody has undone.
    """

    def __init__(self, site: SimulatedSite, random: Random, stats: Counter[str]) -> None:
        self._site = site
        self._random = random
        self._stats = stats
        self._writes: dict[str, _Write] = {}
        self._given_up = set[str]()
        self._secrets: dict[bytes, _Secret] = {}
        self.stored = set[str]()

    def record_write(self, name: str, revision: int) -> None:
        """Note a job that was acknowledged just now."""
        self._writes[name] = _Write(revision, int(time.time() * 1000))
        for secret in self._secrets.values():
            secret.witness = secret.witness or name

    def change_token(self, node: ControlPlane, name: str | None = None) -> None:
        """Create, delete or replace a token. A deleted one may later return under its name."""
        name = name or self._random.choice(_TOKEN_NAMES)
        tokens = node.acl.tokens
        old = _list_secret_hashes(node.view()).get(name)
        if old is None:
            tokens.put(name)
        else:
            self._random.choice((tokens.delete, tokens.replace))(name)
        if old is not None:
            # A revocation also covers the secrets that this name had in a rolled-back history.
            for digest, secret in [*self._secrets.items()]:
                if secret.name == name and not secret.revoked_revision and digest != old:
                    del self._secrets[digest]
            if any(old):  # A restore leaves only zeros of a replaced secret.
                self._secrets[old] = _Secret(name, node.revision)
        if new := _list_secret_hashes(node.view()).get(name):
            self._secrets[new] = _Secret(name)

    def record_upload(self, view: View, buckets: Collection[str]) -> None:
        """Note that the newest backup in each of `buckets` has the state `view`."""
        valid = _list_secret_hashes(view).values()
        for digest, secret in [*self._secrets.items()]:
            if secret.revoked_revision and digest in valid:
                del self._secrets[digest]  # The operator has accepted a rolled-back disk.
            elif secret.revoked_revision:
                secret.buckets.update(buckets)

    def check(self, command: str, before: View | None, after: View) -> None:
        """Raise Violation if `command` should not have replaced `before` with `after`."""
        self._check_writes(command, before, after)
        self._check_tokens(command, before, after)

    def _check_writes(self, command: str, before: View | None, after: View) -> None:
        is_latest = not re.search(r"--at|--before|--force-bootstrap|\.tar\.gz", command)
        on_disk = set() if before is None or is_latest else dict(before.items("jobs")).keys()
        expected = {*self.stored, *on_disk} - self._given_up
        if at := re.search(r"--at (\S+)", command):
            at_ms = parse_target_time(at[1], 0)
            expected = {name for name in expected if self._writes[name].time_ms <= at_ms}
        if revision := re.search(r"--before (\d+)", command):
            expected = {each for each in expected if self._writes[each].revision < int(revision[1])}
        lost = {name for name in expected if after.get("jobs", name) is None}
        is_regular = ".tar.gz" in command and EMERGENCY_FILE not in command
        # Without change segments, a time can only name a snapshot.
        is_regular |= at is not None and not self._site.is_continuous
        if is_regular or re.search("--allow-older|--timeline", command):
            self._stats["restores with a permission"] += 1
        elif lost:
            self._site.fail(f"lost write: {sorted(lost)} in heroctl {command}")
        else:
            self._stats["restores without a permission"] += 1
        self._given_up |= {name for name in self.stored if after.get("jobs", name) is None}

    def _check_tokens(self, command: str, before: View | None, after: View) -> None:
        valid = _list_secret_hashes(after).values()
        for digest, secret in [*self._secrets.items()]:
            if not secret.revoked_revision:
                if digest not in valid and after.get("jobs", secret.witness) is not None:
                    self._site.fail(f"needless revocation: {secret.name} in heroctl {command}")
                self._stats["checks of unrevoked tokens"] += 1
            elif before is None and not secret.buckets:
                del self._secrets[digest]  # The revocation was lost with the only disk that had it.
            elif digest not in valid:
                self._stats["checks of revoked tokens"] += 1
            elif "--revive-tokens" in command or not self._is_visible(digest, before):
                del self._secrets[digest]
            else:
                self._site.fail(f"revived token: {secret.name} in heroctl {command}")

    def _is_visible(self, digest: bytes, before: View | None) -> bool:
        secret = self._secrets[digest]
        is_on_disk = (
            before is not None
            and before.revision >= secret.revoked_revision
            and digest not in _list_secret_hashes(before).values()
        )
        return is_on_disk or bool(secret.buckets - self._site.down)
