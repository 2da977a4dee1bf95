"""Keep creating and revoking tokens, and send writes with them to every node."""

from __future__ import annotations

import math
import time
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Final

from heroctl_core import Client
from heroctl_core.errors import Denied, NodeFault, NotApplied, NotFound, OutcomeUnknown, Unreachable

from ..faulty_cluster import FaultyCluster
from .token_check import TokenWrite, WriteOutcome
from .workers import Workers

_PREFIX: Final = "token-writes/"
_POLICY: Final = "token-writes"
_VALID_TOKENS: Final = 3  # A node that leaves knows these, and then misses their revocation.
_ROTATE_PAUSE_S: Final = 1.5
_DENIED_DISTANCE: Final = 3  # This many revocations ago is beyond the limit.
_SPOT_PAUSE_S: Final = 4.0
_REVOKED_PAUSE_S: Final = 0.1
_REPEAT_PAUSE_S: Final = 0.03  # A node catches up within a fraction of a second.
_WRITE_TIMEOUT_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class _Token:
    name: str
    text: str = field(repr=False)
    revoked_s: float = math.inf


class TokenLoad:
    """An operator who rotates tokens, and for each node a sender that keeps using old ones."""

    def __init__(self, cluster: FaultyCluster, operator: Client, workers: Workers) -> None:
        self.writes: list[TokenWrite] = []
        self._cluster = cluster
        self._operator = operator
        self._workers = workers
        self._numbers = count()
        self._valid: deque[_Token] = deque()
        self._revoked: list[_Token] = []
        self._next_revoked: Counter[str] = Counter()  # An index into `_revoked` for each node.

    def start(self) -> None:
        """Create the policy, and start the threads."""
        rule = {"resource": "setting", "name": f"{_PREFIX}*", "actions": ["write"]}
        self._operator.acl.policies.put(_POLICY, [rule])
        self._workers.repeat(self._rotate, _ROTATE_PAUSE_S)
        for name in self._cluster.machines:
            self._workers.repeat(partial(self._write_with_valid_token, name), _SPOT_PAUSE_S)
            self._workers.repeat(partial(self._write_with_denied_token, name), _SPOT_PAUSE_S)
            self._workers.repeat(partial(self._write_with_revoked_token, name), _REVOKED_PAUSE_S)

    def fetch_stored_keys(self) -> set[str]:
        """Return the keys of the writes that were applied."""
        with self._cluster.connect() as client:
            return {row.name for row in client.settings.list(_PREFIX)}

    def _rotate(self) -> None:
        tokens = self._operator.acl.tokens
        if len(self._valid) >= _VALID_TOKENS:
            with suppress(NotFound):  # An earlier attempt deleted it.
                tokens.delete(self._valid[0].name)
            self._revoked.append(replace(self._valid.popleft(), revoked_s=time.monotonic()))
        name = f"rotated-{next(self._numbers)}"
        if text := tokens.put(name, [_POLICY]).text:  # A repeated request does not return it.
            self._valid.append(_Token(name, text))

    def _write_with_valid_token(self, node: str) -> None:
        """Prove that only the revocation stops these writes."""
        if self._valid and node in self._cluster.nodes:
            token = self._valid[-1]
            with self._connect(node, token) as client:
                self._write(client, node, token, f"{_PREFIX}valid")

    def _write_with_denied_token(self, node: str) -> None:
        """Try an older token again, because a restart must not make it valid."""
        if len(self._revoked) >= _DENIED_DISTANCE and node in self._cluster.nodes:
            token = self._revoked[-_DENIED_DISTANCE]
            with self._connect(node, token) as client:
                self._write(client, node, token, f"{_PREFIX}{next(self._numbers)}")

    def _write_with_revoked_token(self, node: str) -> None:
        """Use the oldest token that the node has not denied yet, which it may still trust.

        This starts right after the revocation. A node that is cut off denies nothing, so after a
        wait the sender would be stuck with a token whose revocation the node already has.
        """
        if node not in self._cluster.nodes:
            self._next_revoked[node] = len(self._revoked)
            return
        index = self._next_revoked[node]
        if index == len(self._revoked) or self._cluster.machines[node].process is None:
            return
        token = self._revoked[index]
        with self._connect(node, token) as client:
            while not self._workers.stopped.wait(_REPEAT_PAUSE_S):
                outcome = self._write(client, node, token, f"{_PREFIX}{next(self._numbers)}")
                if outcome is WriteOutcome.DENIED:
                    self._next_revoked[node] += 1
                if outcome in (WriteOutcome.DENIED, WriteOutcome.UNREACHABLE):
                    return

    def _connect(self, node: str, token: _Token) -> Client:
        address = f"https://{self._cluster.machines[node].api}"
        return Client(address, token=token.text, ca_file=self._cluster.ca_file, fail_fast=True)

    def _write(self, client: Client, node: str, token: _Token, key: str) -> WriteOutcome:
        is_transaction = len(self.writes) % 2 == 0
        sent_s = time.monotonic()
        outcome = _send(client.within(_WRITE_TIMEOUT_S), key, is_transaction=is_transaction)
        self.writes.append(TokenWrite(node, key, token.revoked_s, sent_s, outcome))
        return outcome


def _send(client: Client, key: str, *, is_transaction: bool) -> WriteOutcome:
    value = time.monotonic()
    try:
        if is_transaction:
            client.transaction([client.settings.put_command(key, value)])
        else:
            client.settings.put(key, value)
    except Denied:
        return WriteOutcome.DENIED
    except NotApplied:
        return WriteOutcome.NOT_APPLIED
    except Unreachable:
        return WriteOutcome.UNREACHABLE
    except (OutcomeUnknown, NodeFault):
        return WriteOutcome.UNKNOWN
    return WriteOutcome.ACCEPTED
