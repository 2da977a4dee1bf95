# Rules for Prometheus: what is worth an alarm, and what to do then. What the names mean:
# docs/how-to/monitoring.md. One Prometheus may watch several clusters: each has its label `cluster`.
groups:
  - name: heroctl
    rules:
      - alert: HeroCtlReadOnly
        expr: max by (cluster) (heroctl_raft_has_quorum) == 0 or rate(heroctl_read_only_seconds_total[5m]) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster, or the node {{ $labels.instance }}, takes no writes
          description: Bring the missing nodes back; lost for good, see docs/how-to/runbooks.md
      - alert: HeroCtlNodeMissing
        expr: up{job="heroctl"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start it (systemctl start heroctl-server), or see its journal
      - alert: HeroCtlSlowWrites
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(heroctl_raft_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One write of a hundred takes more than half a second
          description: Look at the disks of the nodes, and at the network between them
      - alert: HeroCtlClockWrong
        expr: abs(heroctl_clock_ahead_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is {{ $value }} s from those of the others
          description: Set it on that machine, as with timedatectl set-ntp true
      - alert: HeroCtlTimeAhead
        expr: max by (cluster) (heroctl_state_ahead_seconds) > 180
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tokens expire early, because a clock was wrong
          description: docs/reference/errors.md has the way back, under "A clock was wrong"
      - alert: HeroCtlCertificateExpires
        expr: heroctl_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.kind }} certificate of {{ $labels.instance }} has less than 14 days
          description: heroctl tls issue makes another one; put it in place of the old one

  # Silence is what they listen for: they fire too when nobody is left who could report a failure.
  # A destination that never had a copy has the time 0. The folders of nodes (local@NODE) count only
  # where there is no destination: they burn with the cluster.
  - name: heroctl-backups
    rules:
      - alert: HeroCtlBackupOverdue  # two days: for one backup a day
        expr: >
          time() - (
            max by (cluster) (heroctl_backup_last_success_timestamp_seconds{dest!~"local@.*"})
            or max by (cluster) (heroctl_backup_last_success_timestamp_seconds)
          ) > 2 * 86400
          or count by (cluster) (up{job="heroctl"})
            unless on (cluster) heroctl_backup_last_success_timestamp_seconds
          or absent(heroctl_backup_last_success_timestamp_seconds)
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: No snapshot of the last two days is at any destination
          description: heroctl backup status says what was tried, heroctl backup run makes one now
      - alert: HeroCtlCopyOverdue
        expr: time() - max by (cluster, dest) (heroctl_backup_last_success_timestamp_seconds{dest!~"local@.*"}) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No snapshot of the last two days is at {{ $labels.dest }}
          description: heroctl backup doctor says why; then heroctl backup run
      - alert: HeroCtlRestoreTestOverdue  # two months: for one test a month
        expr: >
          time() - max by (cluster) (heroctl_restore_test_last_success_timestamp_seconds) > 62 * 86400
          or count by (cluster) (up{job="heroctl"})
            unless on (cluster) heroctl_restore_test_last_success_timestamp_seconds
          or absent(heroctl_restore_test_last_success_timestamp_seconds)
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: No restore test passed for two months, so nobody knows what the backups are worth
          description: heroctl backup test --run makes one now; its checks say what is wrong

  # What HeroCtl tells over its own channels too: docs/how-to/monitoring.md says what to do about each.
  - name: heroctl-own
    rules:
      - alert: HeroCtlAlert  # with the severity that HeroCtl gives it
        expr: max by (cluster, name, severity) (heroctl_alerts) > 0
        for: 1m
        annotations:
          summary: HeroCtl has the alert {{ $labels.name }}
          description: heroctl status has its text, and what to do
      - alert: HeroCtlAlertNotDelivered
        expr: increase(heroctl_alert_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The channel {{ $labels.channel }} did not take an alert of {{ $labels.instance }}
          description: heroctl alert test says why
