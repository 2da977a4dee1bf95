# The configuration of one HeroCtl node. Every key is listed with its default or an example. To set
# a key, remove the # before it and before its enclosing blocks. Then check and reload:
#   heroctl config check
#   systemctl reload heroctl-server
# The log then lists the keys that need a restart.
# ${NAME} is replaced by that environment variable, also for numbers and booleans. If this file
# contains a secret, run: chmod o= FILE

## Cluster-wide settings. Use the same values on every node.
cluster:
##   The name of the cluster. Operators type it to confirm a restore.
  name: heroctl
##   The number of nodes that must reach each other at first start before they form a cluster. With
##   0, this node never forms one: it only joins or restores a cluster. Default: this node and all
##   of raft.peers.
#  bootstrap_expect: 3
##   If true, backup and alerts come from the cluster's shared configuration. Settings in this file
##   take precedence, and backup.enabled or backup.storage replaces the whole shared block. See
##   heroctl config share.
#  shared: false
##   If true, empty nodes restore the latest backup without an operator, once the old cluster has
##   said that it stopped, or has been silent for 90 seconds. It needs continuous backup in this
##   file.
#  recover: false

## Settings of this node.
#node:
##   The name of this node, unique in the cluster. Default: the short host name, or HOST-PORT if
##   raft.peers is a list.
#  name: n1
##   The directory for the Raft log, Raft snapshots, local backups and safety copies. It must be on
##   a local disk.
#  data_dir: /var/lib/heroctl

## Communication between the nodes.
#raft:
##   The HOST:PORT on which this node listens for its peers. Without tls, it must be a loopback
##   address.
#  listen: 127.0.0.1:7101
##   The HOST:PORT that peers use to reach this node. Default: this node's entry in raft.peers,
##   otherwise raft.listen.
#  advertise: 10.0.0.1:7101
##   The Raft address of each node, by node name. It may include this node, so that every node can
##   use the same value. It may also be a list of addresses, exactly one of which is this node:
##   raft.advertise, raft.listen, or the one with this machine's host name.
#  peers: {n1: 10.0.0.1:7101, n2: 10.0.0.2:7101, n3: 10.0.0.3:7101}
##   The time in milliseconds without contact from the leader after which a new one is elected.
#  election_timeout_ms: 1000

## The HTTP API for clients.
#api:
##   The HOST:PORT on which this node serves clients. Without tls, it must be a loopback address.
#  listen: 127.0.0.1:7100
##   The path of the Unix socket, which root and the server's user can use without a token. Default:
##   heroctl.sock in /run/heroctl if that directory exists and node.data_dir has its default,
##   otherwise in node.data_dir.
#  socket: /run/heroctl/heroctl.sock
##   If true, /metrics requires a token and shows only the series that the token may see. If false,
##   anyone who reaches the API can read the names of jobs, tasks and destinations.
#  metrics_require_token: true

## TLS for peers and clients. Set auto, or all three files.
#tls:
##   The file with one or more trusted CA certificates. With tls.auto, it is optional and they are
##   trusted in addition to the derived CA.
#  ca_file: /etc/heroctl/ca.crt
##   This node's certificate, as created by heroctl tls issue. It must name this node.
#  cert_file: /etc/heroctl/n1.crt
##   The private key of tls.cert_file. The file must have mode 600.
#  key_file: /etc/heroctl/n1.key
##   If true, the CA and this node's certificate are derived from the cluster key. Anyone who has
##   that key and can reach the Raft port then controls the cluster.
#  auto: true
##   More host names and IP addresses for the certificate of tls.auto. It always names the node's
##   configured addresses, its host name and the loopback addresses.
#  names: [heroctl.example.org]

## Encryption of stored secrets.
#secrets:
##   A separate secrets key, which protects stored secrets and authenticates members in place of the
##   cluster key. Every node needs the same one. Default: the first backup.encryption_key_file.
#  key_file: /etc/heroctl/secrets.key

## Limits of this node. They may differ between nodes.
#limits:
##   The maximum size of a JSON request body, in bytes.
#  api_body_bytes: 1048576
##   The number of threads that handle API requests concurrently.
#  api_threads: 16
##   The maximum number of client connections. At the limit, an idle connection is closed; if none
##   is idle, the new connection is rejected.
#  api_connections: 12000
##   The rate limit for each token, in requests per second.
#  api_requests_per_s: 5000
##   The rate limit for requests without a valid token, in requests per second for each client
##   address.
#  api_strangers_per_s: 100
##   The time in seconds without a heartbeat after which a machine in the node catalog is marked as
##   lost. The leader's value applies.
#  node_silence_s: 60
##   The size of the state, in bytes, from which this node refuses writes that grow it. Set the same
##   value on every node. Default: 2 GiB, which is also the maximum.
#  state_bytes: 400000000

## The server log, which is written to stderr.
#log:
##   The lowest severity that is logged.
#  level: info
##   The format of log lines: plain text or JSON.
#  format: text
##   Whether to log every API request, including successful ones, whatever the level.
#  requests: false

## Backups of the cluster state. Use the same values on every node.
backup:
##   If true, the leader takes snapshots on backup.schedule.
#  enabled: true
##   The snapshot schedule, as a cron expression: minute, hour, day of month, month, weekday. It may
##   also be "@hourly", "@daily", "@weekly", "@monthly" or "@yearly".
#  schedule: "0 3 * * *"
##   The IANA time zone of the snapshot and restore test schedules.
#  timezone: UTC
##   The maximum delay of a scheduled snapshot, in seconds. Each cluster gets its own delay.
#  jitter: 0
##   The number of days to keep snapshots. Older ones are deleted unless another rule keeps them.
#  retention_days: 30
##   The minimum number of snapshots to keep, regardless of age.
#  keep_at_least: 3
##   Snapshots to keep in addition to those within backup.retention_days.
#  keep:
##     The number of recent days whose last snapshot is kept.
#    daily: 7
##     The number of recent weeks whose last snapshot is kept.
#    weekly: 4
##     The number of recent months whose last snapshot is kept.
#    monthly: 12
##     The number of recent years whose last snapshot is kept.
#    yearly: 3
##   The time in hours without a verified snapshot after which backup_overdue fires. Default: two
##   intervals of backup.schedule, plus the jitter.
#  max_age_hours: 26
##   The backup destination, or a list of destinations.
#  storage:
##     The type of destination: s3 for an S3-compatible bucket, local for a directory.
#    type: s3
##     The name of the destination in commands, status output and alerts. Default: its type and
##     position, such as s3-1.
#    name: near
##     The name of the bucket. Required for s3.
#    bucket: heroctl-backups
##     The region of the S3 bucket. Unless the provider implies one, it defaults to
##     AWS_DEFAULT_REGION, the AWS profile's region or AWS_REGION, in that order. If the store
##     rejects the region in AWS_REGION, us-east-1 is used.
#    region: us-east-2
##     The prefix of every object key in the bucket.
#    prefix: cluster-prod/
##     The S3 access key ID. Default: the credentials that the AWS tools would find.
#    access_key_id: AKIAEXAMPLE
##     A file with the access key ID, as an alternative to access_key_id.
#    access_key_id_file: /etc/heroctl/s3.id
##     The S3 secret access key. If it is written here, other users must have no access to
##     server.yaml.
#    secret_access_key: example-only
##     A file with the secret access key, as an alternative to secret_access_key.
#    secret_access_key_file: /etc/heroctl/s3.secret
##     The URL of the S3 service. Required for the providers r2 and minio. Default: derived from
##     provider and region.
#    endpoint_url: https://s3.example.org
##     The file with the CA certificates that verify the S3 endpoint.
#    ca_file: /etc/ssl/certs/ca-certificates.crt
##     Selects whether requests name the bucket in the URL path or in the host name (virtual).
#    addressing_style: auto
##     The S3 provider, which sets the defaults for endpoint, region and connections. Default: aws,
##     or minio if endpoint_url is set.
#    provider: aws
##     The URL of the proxy for S3 requests. Default: the environment variable HTTPS_PROXY.
#    proxy_url: http://proxy.example.org:3128
##     The time in seconds without any data transferred after which an S3 request fails. With
##     cluster.recover, uploads repeat a silent request once after 5 seconds.
#    timeout_s: 120
##     The number of parts of one S3 upload that are sent concurrently. Default: 4, or 2 for r2.
#    connections: 4
##     The server-side encryption to request, for a bucket that requires it.
#    server_side_encryption: aws:kms
##     The KMS key to use with server_side_encryption: aws:kms.
#    kms_key_id: alias/backups
##     The directory in which backups are stored. Required for local.
#    path: /srv/backups
##     Set this to true if the destination survives the loss of the cluster's data center, for
##     example because it is at another provider.
#    offsite: true
##     The storage medium, such as tape. It is used to check the 3-2-1 backup rule. Default: object
##     store for s3, disk for local.
#    medium: object store
##     The interval in days at which self-repair downloads the recovery window to find damage.
#    verify_every_days: 1
##     Set this to true if the nodes may upload to the destination, but not read it. Otherwise a
##     copy that cannot be read back counts as failed.
#    write_only: true
##   The file with the cluster key, or a list of files. The first key encrypts new backups; all keys
##   can decrypt.
  encryption_key_file: /etc/heroctl/backup.key
##   Public keys, as printed by heroctl key recipient, whose owners can also decrypt backups.
#  encryption_recipients: []
##   Restore tests, which restore a snapshot outside this cluster and verify the result.
#  test_restore:
##     If true, the leader runs restore tests on schedule. See heroctl backup test.
#    enabled: true
##     The restore test schedule, in the same form as backup.schedule.
#    schedule: "0 4 1 * *"
##     The name of the cluster under clusters to restore into. Each test wipes that cluster.
##     Default: a temporary node on the same machine.
#    target: staging-cluster
##     The time in days without a passed test after which restore_test_overdue fires. Default: two
##     intervals of backup.test_restore.schedule.
#    max_age_days: 35
##   Continuous backup, which uploads changes between snapshots for point-in-time recovery. Default:
##   off.
#  continuous:
##     The maximum time in seconds that a change waits before it is uploaded.
#    every_s: 60
##     The point-in-time recovery window, in days.
#    keep_days: 7
##     If true, a node with cluster.recover and without peers answers a write only once it is
##     uploaded. If false, a crash that loses the disk loses the last every_s of writes.
#    writes_wait: true

## The channels that receive alerts. Use the same list on every node.
#alerts:
##     The type of the channel.
#  - type: webhook
##     The name of the channel in status output and metrics.
#    name: chat
##     The URL that receives the alerts. Every type except smtp requires it or url_file.
#    url: https://hooks.example.org/T000
##     A file with the URL, as an alternative to url.
#    url_file: /etc/heroctl/hook.url
##     A file with the key that signs the requests of a webhook.
#    signing_key_file: /etc/heroctl/hook.key
##     The HOST:PORT of the mail server. Port 465 uses implicit TLS. Required for smtp.
#    server: mail.example.org:587
##     The sender's email address. Required for smtp.
#    sender: heroctl@example.org
##     The recipients' email addresses. Required for smtp.
#    to: [ops@example.org]
##     The SMTP user name. It requires password_file.
#    user: heroctl
##     A file with the SMTP password.
#    password_file: /etc/heroctl/mail.password

## Other clusters that restore tests can restore into, by name.
#clusters:
#  staging-cluster:
##     The API address of the cluster. It must use https unless it is a loopback address.
#    addr: https://10.1.0.1:7100
##     A file with the same token as that cluster's drill.token_file.
#    token_file: /etc/heroctl/staging.token
##     The file with the CA certificates that verify that cluster. Default: tls.ca_file.
#    ca_file: /etc/heroctl/staging-ca.crt

## Use of this cluster as the target of other clusters' restore tests.
#drill:
##   If true, other clusters may run restore tests here. Each test erases this cluster's state.
#  may_be_wiped: false
##   A file with the token that other clusters must present to run a restore test here.
#  token_file: /etc/heroctl/drill.token
