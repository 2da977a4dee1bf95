"""Every maximum, in one place. Each has an error that names it; docs/limits.md lists them."""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

ROW_BYTES: Final = 192 * KIB
ENTRY_BYTES: Final = 256 * KIB
ENTRY_OVERHEAD_BYTES: Final = 64  # reserved in each entry for its type, time and framing
NAME_BYTES: Final = 253
ACTOR_CHARACTERS: Final = 4096  # an actor's name, and its source: every audit record has both
TRANSACTION_OPERATIONS: Final = 500
ROWS: Final = 1_000_000
STATE_BYTES: Final = 2048 * MIB  # checked before a write is proposed, so some more may get in
HISTORY_VERSIONS: Final = 10  # former versions of a job, secret or setting
HISTORY_BYTES: Final = 16 * KIB  # former versions together; the last one is kept if it is larger
SHARDS: Final = 64  # each has about 16 000 rows when the state is full
LOCKS: Final = 20_000  # held at a time: the leader looks at each once a second
TASKS: Final = 10_000  # checked before a write is proposed, so a few more may get in
CRON_BYTES: Final = KIB  # a line that lists every value of every field has less than half of it
LOCK_WAITERS: Final = 10_000  # whose order a leader remembers
METRIC_SERIES: Final = 1_000
METRIC_SAMPLES: Final = 500_000  # in one answer: a node needs 400 bytes of memory for each
NODES_HEARD: Final = 10_000  # catalogued nodes that send heartbeats
METRIC_WINDOW_MS: Final = 7 * 24 * 3600 * 1000
REQUEST_IDS: Final = 65_536
MESSAGE_BYTES: Final = 500  # the words of a refusal, which are kept with its request id
REJECTION_CHARACTERS: Final = 1000  # the message of any CommandRejected
REQUEST_AGE_MS: Final = 10 * 60 * 1000
BACKUP_RECORDS: Final = 400  # runs, archives and restore tests, each
BACKUP_RECORD_BYTES: Final = 8 * KIB
AUDIT_ROWS: Final = 10_000  # in each of the two trails
AUDIT_BYTES: Final = 16 * MIB
WATCHERS: Final = 10_000
WATCH_EVENTS: Final = 100_000  # a watcher can come back for so many
WATCH_BYTES: Final = 64 * MIB  # the rows of these events together
JOURNAL_BYTES: Final = 64 * MIB  # the newest changes, which a new leader may have to send
SPOOL_BYTES: Final = 1024 * MIB  # pieces of continuous backup that a destination lacks, on disk
SEGMENTS_PER_SNAPSHOT: Final = 10_000  # a restore downloads each segment after its snapshot
WATCH_QUEUE: Final = 10_000  # events that one watcher has not read yet
ROWS_READERS: Final = 4  # watchers that get all rows at the same time

APPEND_BATCH_BYTES: Final = MIB
PROPOSAL_QUEUE: Final = 65_536  # waiting proposals on one node
FRAME_BYTES: Final = 4 * MIB
RENEWAL_BYTES: Final = 3 * MIB  # the leases and waiters in one frame to or from the leader
DUMP_CHUNK_BYTES: Final = 128 * KIB  # a few of them are under way, and heartbeats behind them
LEADER_TIME_SLACK_MS: Final = 60_000
LOG_QUEUE_BYTES: Final = MIB  # log lines that wait for a slow reader of stderr
LOG_REPEATS_PER_MINUTE: Final = 60  # warnings and errors from one logging statement
RESERVED_FILES: Final = 200  # descriptors kept for the log, dumps, peers and the unix socket

TOKEN_RULES: Final = 1000  # in all policies that one token has
API_BODY_BYTES: Final = MIB
API_OPERATIONS: Final = 10_000  # in one request to /v1/read or /v1/check
API_CONNECTIONS: Final = 12_000  # more than watchers, so that others get in beside them
API_REQUESTS_PER_S: Final = 5_000  # with one token
API_STRANGERS_PER_S: Final = 100  # requests of one address without a valid token
EVENT_BYTES: Final = 2 * MIB  # one line of a stream of changes: a row as JSON, escaped
DIFF_PATH_BYTES: Final = 256 * KIB  # all field paths of one changed object together
SELECTOR_TERMS: Final = 100  # each row of a list is compared with each term
NESTING: Final = 32  # lists and maps in each other

ARCHIVE_JSON_BYTES: Final = MIB  # manifest.json, keys.json
ARCHIVE_CHUNK_BYTES: Final = MIB  # plain text in one sealed chunk
ARCHIVE_WINDOW_BYTES: Final = 8 * MIB  # the window of zstd: so much memory is needed to read
ARCHIVE_ROW_BYTES: Final = MIB  # more than any row has: an export of many keys is one row
ARCHIVE_KEY_BYTES: Final = 4 * KIB
ARCHIVE_EXTENSIONS: Final = 64  # sections of embedding services
CHANGES_BYTES: Final = 256 * MIB  # of one piece, plain; a transaction alone can have 94 MiB
KEY_FILE_BYTES: Final = 4 * KIB
TEXT_BYTES: Final = 64 * MIB  # YAML or JSON; /dev/zero has no end
