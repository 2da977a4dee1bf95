"""The types of the frames between members, and the messages that have no type of their own.

A frame is a list: its type, then the fields that are given here. raft/consensus/inbound.py checks
the fields and calls the handler. The values are part of the protocol, so they never change.

A node disconnects a peer that sends a type that it does not know. These later messages therefore
travel disguised as older ones:

- A latency report is the ADMIN_RESPONSE to request LATENCY_REPORT_NUMBER (raft/health/latency.py).
- An exception in an extension call is the ADMIN_RESPONSE to request CALL_FAILURE_NUMBER
  (raft/requests/leader_calls.py).
- The rejection of a forwarded write is the ADMIN_RESPONSE to request FORWARDED_WRITE_NUMBER
  (raft/consensus/inbound.py).
- A follower's notice that a large frame is still arriving is STALE_TERM with the leader's own
  term (raft/health/partial_frames.py).
- A commit notice is APPEND_ENTRIES with the sequence number COMMIT_NOTICE_SEQ
  (raft/consensus/replication.py).
- `heroctl cluster sync-time` is the ADMIN_REQUEST to list the members, with SYNC_TIME as its member
  (raft/interface.py).
- A lock waiter's long poll and its withdrawal are markers among the lease ids of RENEW_LEASES. The
  offer to park waiters is a marker among those of the response (raft/leases/waiter_ids.py).
- The notice that a response to RENEW_LEASES continues in another frame is an empty lease id
  (raft/requests/admin_requests.py).
- The time for which a leader has listened for heartbeats is the age of a node with an empty name.
  A node's silence within that time has a reserved name too (raft/requests/admin_requests.py).

They must stay, because the previous release sends and expects them. Do not add to this list. A new
message gets its own frame type, which a node announces in its hello (raft/network/handshake.py),
and which is sent only to the peers that have announced it.
"""

from typing import Final

# -- The handshake (raft/network/authentication.py)

GREETING: Final = "greet"  # greeting
HELLO: Final = "hello"  # encoded hello, proof
HANDSHAKE_REFUSED: Final = "refused"  # reason. PROPOSALS_REFUSED has this type, and no field.

# -- Elections (raft/consensus/votes.py)

PRE_VOTE: Final = "pv"  # proposed term, last log term, last log index, nonce
PRE_VOTE_RESPONSE: Final = "pva"  # term, nonce, granted
REQUEST_VOTE: Final = "rv"  # term, last log term, last log index
VOTE: Final = "vote"  # term
TIMEOUT_NOW: Final = "timeout"  # term. The leader asks its successor to campaign.
STALE_TERM: Final = "stale"  # term. It answers a request from an earlier term.

# -- Replication

APPEND_ENTRIES: Final = "ae"  # term, sequence number, prev_index, prev_term, entries, commit index
APPEND_RESPONSE: Final = "next"  # term, answered sequence number, next index, success
ACKNOWLEDGED_INDEX: Final = "held"  # term, a committed index that the receiver once acknowledged
SNAPSHOT_CHUNK: Final = "inst"  # term, (index, term, SHA-256, name, size), offset, data
SNAPSHOT_ACK: Final = "insta"  # SHA-256, bytes received

# -- Requests from a follower to the leader

PROPOSALS: Final = "prop"  # encoded commands
PROPOSALS_REFUSED: Final = "refused"  # no fields
READ_INDEX: Final = "read"  # request number
READ_INDEX_RESPONSE: Final = "readok"  # request number, index
ADMIN_REQUEST: Final = "ask"  # request number, operation, member
RENEW_LEASES: Final = "renew"  # request number, lease ids, (waiter, lock, holder, waited_ms) tuples
ADMIN_RESPONSE: Final = "told"  # request number, encoded result. It also answers RENEW_LEASES.

# -- Health

FINGERPRINTS: Final = "print"  # index, (kind, fingerprint) pairs
CLOCK: Final = "clock"  # Unix time in milliseconds
PING: Final = "ping"  # no fields
PONG: Final = "pong"  # no fields

# -- The numbers of the disguised messages

# Real requests are numbered from a random 62-bit value, and a response to no request is ignored.
FORWARDED_WRITE_NUMBER: Final = 0
CALL_FAILURE_NUMBER: Final = 1
LATENCY_REPORT_NUMBER: Final = 2**63 - 1

# A commit notice needs no response.
COMMIT_NOTICE_SEQ: Final = 0
