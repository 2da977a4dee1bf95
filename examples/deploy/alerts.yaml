# Prometheus alerting rules. docs/reference/alerts-and-metrics.md describes the metrics.
# One Prometheus can monitor several clusters, which the `cluster` label distinguishes.
groups:
  - name: heroctl
    rules:
      - alert: HeroCtlReadOnly
        expr: max by (cluster) (heroctl_raft_has_quorum) == 0 or rate(heroctl_read_only_seconds_total[5m]) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster, or the node {{ $labels.instance }}, is not accepting writes
          description: Restart the missing nodes. If they are permanently lost, see docs/how-to/runbooks.md
      - alert: HeroCtlNodeMissing
        expr: up{job="heroctl"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: Start it (systemctl start heroctl-server), or check its journal
      - alert: HeroCtlSlowWrites
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(heroctl_raft_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of writes take more than half a second
          description: Check the nodes' disks and the network between them
      - alert: HeroCtlClockWrong
        expr: abs(heroctl_clock_ahead_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} differs from the other nodes by {{ $value }} s
          description: Correct that machine's clock, for example with timedatectl set-ntp true
      - alert: HeroCtlTimeAhead
        expr: max by (cluster) (heroctl_state_ahead_seconds) > 180
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tokens expire early, because a clock was wrong
          description: See "A clock was wrong" in docs/how-to/runbooks.md

  # These rules detect the absence of success, so they also fire when no node is left to report a failure.
  # A destination that never had a copy reports the time 0. Node directories (local@NODE) count only
  # if there is no destination, because they are lost with the cluster.
  - name: heroctl-backups
    rules:
      - alert: HeroCtlBackupOverdue  # two days, assuming daily backups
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
          summary: No destination has a snapshot from the last two days
          description: Check recent attempts with heroctl backup status, or take a snapshot with heroctl backup run
      - alert: HeroCtlCopyOverdue
        expr: time() - max by (cluster, dest) (heroctl_backup_last_success_timestamp_seconds{dest!~"local@.*"}) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Destination {{ $labels.dest }} has no snapshot from the last two days
          description: Find the cause with heroctl backup doctor, then run heroctl backup run

  # Alerts that HeroCtl also sends to its own channels. docs/reference/alerts-and-metrics.md explains each one.
  # They include expiring certificates and overdue restore tests, for which only HeroCtl knows what is normal.
  # Members are expected to join a new cluster, so member_joined counts only from the second day.
  - name: heroctl-own
    rules:
      - alert: HeroCtlAlert  # keeps the severity that HeroCtl assigns
        expr: >
          max by (cluster, name, severity) (
            heroctl_alerts{name!="member_joined"}
            or heroctl_alerts and on (cluster) up{job="heroctl"} offset 1d
          ) > 0
        for: 1m
        annotations:
          summary: The HeroCtl alert {{ $labels.name }} is firing
          description: Run heroctl status for details and the next step
      - alert: HeroCtlAlertNotDelivered
        expr: increase(heroctl_alert_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The channel {{ $labels.channel }} did not accept an alert from {{ $labels.instance }}
          description: Find the cause with heroctl alert test
