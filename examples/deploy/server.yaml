# One node of HeroCtl. Every key that there is, with its default or an example: take the # away in
# front of a key, and of the blocks around it. Then look, and let the server read it:
#   heroctl config check
#   systemctl reload heroctl-server     (its log says which keys need a restart)
# ${NAME} is the environment's value, for text, numbers, true and false. A file that has a secret in
# it: chmod o= FILE

cluster:                                          # the same on every node
  name: heroctl                                   # what operators type to confirm a restore
#  bootstrap_expect: 3                            # who meets for the first start; default: all

#node:                                            # this machine
#  name: n1                                       # default: the host's name
#  data_dir: /var/lib/heroctl                     # log, dumps and safety copies; a local disk

#raft:                                            # the nodes among themselves
#  listen: 127.0.0.1:7101                         # with tls any address, else loopback only
#  advertise: 10.0.0.1:7101                       # default: as in peers, else listen
#  peers: {n1: 10.0.0.1:7101, n2: 10.0.0.2:7101, n3: 10.0.0.3:7101}  # the same on every node
#  election_timeout_ms: 1000                      # silence after which a new leader is elected

#api:                                             # clients
#  listen: 127.0.0.1:7100                         # with tls any address, else loopback only
#  socket: /run/heroctl/heroctl.sock              # for root and the server's user
#  metrics_require_token: false                   # true: /metrics shows only what a token may see

#tls:                                             # for nodes and clients; all three or none
#  ca_file: /etc/heroctl/ca.crt                   # one authority or several
#  cert_file: /etc/heroctl/n1.crt                 # of heroctl tls issue; says the node's name
#  key_file: /etc/heroctl/n1.key                  # of that certificate; mode 600

#secrets:                                         # how stored secrets are sealed
#  key_file: /etc/heroctl/secrets.key             # default: the first encryption_key_file

#limits:                                          # of this node
#  api_body_bytes: 1048576                        # the largest JSON document
#  api_threads: 16                                # requests that are answered at a time
#  api_connections: 12000                         # with more, idle ones end, or new ones are turned away
#  api_requests_per_s: 5000                       # of one token
#  api_strangers_per_s: 100                       # requests of one address without a valid token
#  node_silence_s: 60                             # a machine that sent heartbeats is lost after it

#log:                                             # what the server writes to stderr
#  level: info                                    # debug, info, warning, error
#  format: text                                   # text, json

backup:                                           # snapshots of the cluster's state
#  enabled: true                                  # the leader makes one whenever the schedule says so
#  schedule: "0 3 * * *"                          # minute, hour, day, month, weekday
#  timezone: UTC                                  # of the schedule
#  jitter: 0                                      # seconds by which a start may be late
#  retention_days: 30                             # older snapshots are deleted
#  keep_at_least: 3                               # snapshots that stay however old they are
#  keep:                                          # older ones that stay too: the last snapshot of each
#    daily: 7                                     # days
#    weekly: 4                                    # weeks
#    monthly: 12                                  # months
#    yearly: 3                                    # years
#  max_age_hours: 26                              # alert when none is verified; default: 2 intervals
#  storage:                                       # one, or a list
#    type: s3                                     # s3, or local: a folder
#    name: near                                   # default: type and number
#    bucket: heroctl-backups                      # of s3
#    region: us-east-2                            # of s3
#    prefix: cluster-prod/                        # in front of each object's name
#    access_key_id: AKIAEXAMPLE                   # default: as the AWS tools find it
#    access_key_id_file: /etc/heroctl/s3.id       # instead of access_key_id
#    secret_access_key: example-only              # this file must be private then
#    secret_access_key_file: /etc/heroctl/s3.secret  # instead of secret_access_key
#    endpoint_url: https://s3.example.org         # of another provider
#    ca_file: /etc/ssl/certs/ca-certificates.crt  # of that endpoint
#    addressing_style: auto                       # auto, path, virtual
#    provider: aws                                # aws, r2, b2, wasabi, minio
#    proxy_url: http://proxy.example.org:3128     # default: HTTPS_PROXY
#    timeout_s: 120                               # of s3: silence that ends a try
#    connections: 4                               # of s3: parts sent at a time; default: 4, r2: 2
#    server_side_encryption: aws:kms              # AES256, aws:kms; if the bucket asks
#    kms_key_id: alias/backups                    # of aws:kms
#    path: /srv/backups                           # of local: the folder
#    offsite: true                                # another provider than the cluster's
#    medium: object store                         # disk, object store, tape: for the rule 3-2-1
  encryption_key_file: /etc/heroctl/backup.key    # or a list: the first encrypts, all decrypt
#  encryption_recipients: []                      # who can decrypt too; of heroctl key recipient
#  test_restore:                                  # restores a snapshot elsewhere, and compares
#    enabled: true                                # by the leader; see heroctl backup test
#    schedule: "0 4 1 * *"                        # day 1 of each month, 4h
#    target: staging-cluster                      # a name of clusters:
#    max_age_days: 35                             # alert when none passed; default: 2 intervals
#  continuous:                                    # changes go there too; default: off
#    every_s: 60                                  # seconds that a change waits at most
#    keep_days: 7                                 # in which a restore finds any moment

#alerts:                                          # who hears of failures; the same on every node
#  - type: webhook                                # webhook, slack, smtp, apprise
#    name: chat                                   # as you like
#    url: https://hooks.example.org/T000          # of all but smtp
#    url_file: /etc/heroctl/hook.url              # instead of url
#    signing_key_file: /etc/heroctl/hook.key      # of a webhook
#    server: mail.example.org:587                 # of smtp; port 465 is TLS at once
#    sender: heroctl@example.org                  # of smtp: from whom
#    to: [ops@example.org]                        # of smtp
#    user: heroctl                                # of smtp
#    password_file: /etc/heroctl/mail.password    # of smtp

#clusters:                                        # other clusters, by name: where restores are tested
#  staging-cluster:
#    addr: https://10.1.0.1:7100                  # of its API; https but on this machine
#    token_file: /etc/heroctl/staging.token       # the token of its drill.token_file
#    ca_file: /etc/heroctl/staging-ca.crt         # who signed its certificates; default: tls.ca_file

#drill:                                           # for the restore tests of others, who wipe this cluster
#  may_be_wiped: false                            # this cluster's state is worth nothing
#  token_file: /etc/heroctl/drill.token           # what they have to show
