"""What this release keeps sending only because 0.12.0 runs beside it.

Release 0.12.0 takes a peer that omits one of these for a much older one. The next release deletes
each entry with the code that sends it, and all code whose comment says "the previous release".

- `seals` in the hello (raft/network/handshake.py). Without it, 0.12.0 does not encrypt its frames.
- `must_poll` in the response to a lock waiter's long poll (server/locks.py). Its client reads it.
- The request's marker among the live leases of that response (raft/leases/manager.py). Without it,
  its followers make their waiters poll.
- `outdated_members` and `small_kit_members` in the description of a key change
  (node/keys/change.py). Without them, its `heroctl key install` fails.
- The prefix "2-" of a worker's fingerprint (node/workers/run_directory.py). Without it, its workers
  refuse to share the node.
- `hidden` among the visibility rules in a cache's mark (services/watching/subjects.py). Without
  it, a cache is reloaded whenever its client moves between the two releases.
- The keys that the digest of a configuration omits at their defaults (config/flatten.py). With
  them, members of the two releases would warn that their configurations differ.
"""

from __future__ import annotations

from typing import Final

# The major and minor number. The Raft handshake refuses members that run anything older.
NUMBER: Final = (0, 12)
NAME: Final = "0.12.0"

HELLO_FIELDS: Final = {"seals": True}
WORKER_FINGERPRINT_PREFIX: Final = "2-"
HIDDEN_ROWS_MARK: Final = "hidden"
KEYS_OMITTED_FROM_DIGEST: Final = (
    ("continuous", None),
    ("verify_every_days", 1),
    ("writes_wait", True),
    ("write_only", False),
)
