"""Size and count limits.

Exceeding a limit raises an error that names it. docs/reference/limits.md has those that a caller
can meet. Most are not configurable, because replicas with different limits would diverge.
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

ROW_BYTES: Final = 192 * KIB
ENTRY_BYTES: Final = 256 * KIB
ENTRY_OVERHEAD_BYTES: Final = 64  # reserved in each entry for its type, time and framing
NAME_BYTES: Final = 253
ACTOR_CHARACTERS: Final = 4096  # for an actor's name and source, which audit records store
TRANSACTION_OPERATIONS: Final = 500
# One deletion by prefix. Other writes wait while its rows are hashed and removed.
PREFIX_ROWS: Final = 10_000
PREFIX_BYTES: Final = 24 * MIB
# Locks and backup records may exceed this. No other row is added until the count is below it again,
# not even in exchange for a deleted one.
ROWS: Final = 1_000_000
STATE_BYTES: Final = 2048 * MIB  # checked before proposing, so it can be exceeded slightly
HISTORY_VERSIONS: Final = 10  # previous versions of a job, secret or setting
HISTORY_BYTES: Final = 16 * KIB  # all previous versions of a row; the latest is always kept
SHARDS: Final = 64  # about 16,000 rows each when the state is full
LOCKS: Final = 20_000  # held at the same time; the leader checks each one every second
TASKS: Final = 10_000  # checked before proposing, so it can be exceeded slightly
TASK_RETRIES: Final = 100  # of one failed run
CRON_BYTES: Final = KIB  # over twice the size of a line that lists every value of every field
HOLD_NOTE_BYTES: Final = 4 * KIB  # the note of a lock that `locks.hold` acquires
LOCK_WAITERS: Final = 10_000  # waiters whose queue position the leader remembers
SEMAPHORE_SLOTS: Final = 64  # a waiter joins the queue of every slot
METRIC_SERIES: Final = 1_000
METRIC_SAMPLES: Final = 500_000  # per response; each takes 400 bytes of memory
HEARTBEAT_NODES: Final = 10_000  # catalog nodes that send heartbeats; forgotten after an hour
METRIC_WINDOW_MS: Final = 7 * 24 * 3600 * 1000
REQUEST_IDS: Final = 65_536
MESSAGE_BYTES: Final = 500  # a rejection message, which is stored with its request id
REJECTION_CHARACTERS: Final = 1000  # the message of any CommandRejected
REQUEST_AGE_MS: Final = 10 * 60 * 1000
RESULT_BYTES: Final = 64 * KIB  # the result of an extension call
RESULTS_BYTES: Final = 16 * MIB  # all results that are stored with their request ids
BACKUP_RECORDS: Final = 400  # runs, archives and restore tests, each
BACKUP_RECORD_BYTES: Final = 8 * KIB
AUDIT_ROWS: Final = 10_000  # in each of the two audit trails
AUDIT_BYTES: Final = 16 * MIB
WATCHERS: Final = 10_000
WATCH_EVENTS: Final = 100_000  # events retained so that a watcher can resume
WATCH_BYTES: Final = 64 * MIB  # total size of the rows in those events
# Beyond each of the next three limits, the leader takes a snapshot.
JOURNAL_BYTES: Final = 64 * MIB  # recent changes that a new leader may have to upload
SPOOL_BYTES: Final = 1024 * MIB  # change segments on disk that are waiting for upload
SEGMENTS_PER_SNAPSHOT: Final = 10_000  # a restore downloads each segment after its snapshot
WATCH_QUEUE: Final = 10_000  # events that one watcher has not read yet
WATCH_BURST: Final = 5 * PREFIX_ROWS  # further unread events, of writes that changed many rows
INITIAL_SYNCS: Final = 4  # watchers that may run an initial sync at the same time

APPEND_BATCH_BYTES: Final = ENTRY_BYTES  # a follower waits only a few seconds for one message
PROPOSAL_QUEUE: Final = 65_536  # pending proposals on one node
FRAME_BYTES: Final = 4 * MIB  # a peer that sends a larger frame is disconnected
RENEWAL_BYTES: Final = 3 * MIB  # the leases and waiters in one frame to or from the leader
DUMP_CHUNK_BYTES: Final = 128 * KIB  # heartbeats queue behind the few chunks in flight
OUTPUT_BYTES: Final = MIB  # of a replica's output that is saved, or buffered for one reader
OUTPUT_CHUNK_BYTES: Final = 64 * KIB
OUTPUT_REQUESTS: Final = 16  # replicas whose output is being read, in the whole cluster
OUTPUT_EXPIRY_S: Final = 30  # after a reader's last poll
LEADER_TIME_SLACK_MS: Final = 60_000  # how far a jump of the leader's clock moves the state time
LOG_QUEUE_BYTES: Final = MIB  # log lines that wait for a slow reader of stderr
LOG_REPEATS_PER_MINUTE: Final = 60  # warnings and errors from one logging statement
RESERVED_FILES: Final = 200  # descriptors for the log, Raft snapshots, peers and the Unix socket

TOKEN_RULES: Final = 1000  # across all policies of one token
API_BODY_BYTES: Final = MIB
API_OPERATIONS: Final = 10_000  # in one request to /v1/read or /v1/check
BATCH_WRITES: Final = 128  # in one request to /v1/batch
BATCH_BYTES: Final = 64 * KIB  # its body, which is decoded on the server's event loop
VALUE_PREFIXES: Final = 100  # of each kind in one request to /v1/values
API_CONNECTIONS: Final = 12_000  # more than WATCHERS, so that other clients can still connect
API_REQUESTS_PER_S: Final = 5_000  # per token
BATCHED_WRITES_PER_REQUEST: Final = 4  # for a token's rate limit; they cost about as much CPU
API_UNAUTHENTICATED_PER_S: Final = 100  # requests without a valid token, per address
FAIL_FAST_TIMEOUT_S: Final = 30.0  # one call of the command line or another fail-fast client
TRANSFER_TIMEOUT_S: Final = 600.0  # a node is silent while it creates or restores a snapshot
CLI_OVERLOAD_RETRIES: Final = 5  # retries of the command line after a 429
EVENT_BYTES: Final = 2 * MIB  # one line of a change stream: a row as escaped JSON
DIFF_PATH_BYTES: Final = 256 * KIB  # all field paths of one changed object together
SELECTOR_TERMS: Final = 100  # each row of a list is compared with each term
NESTING: Final = 32  # depth of nested lists and maps

ARCHIVE_JSON_BYTES: Final = MIB  # manifest.json, keys.json
ARCHIVE_CHUNK_BYTES: Final = MIB  # plaintext in one encrypted chunk
ARCHIVE_WINDOW_BYTES: Final = 8 * MIB  # the zstd window, which a reader holds in memory
ARCHIVE_ROW_BYTES: Final = MIB  # above ROW_BYTES: an exported keyring is a single row
ARCHIVE_KEY_BYTES: Final = 4 * KIB
ARCHIVE_EXTENSIONS: Final = 64  # sections added by embedding services
# The plaintext of one change segment. A single transaction can produce 94 MiB.
# A snapshot is taken instead of a larger segment.
CHANGE_SEGMENT_BYTES: Final = 256 * MIB
KEY_FILE_BYTES: Final = 4 * KIB
TEXT_BYTES: Final = 64 * MIB  # YAML or JSON input, which could be endless, like /dev/zero
