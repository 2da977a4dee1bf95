"""Alert rules, their evaluation, and the channels that notify operators.

No other code raises an alert. Every node derives the active alerts from facts every few seconds, so
an alert fires even if the node that caused it is gone. `node/monitoring/alert_service.py` connects
this package to a node, and docs/reference/alerts-and-metrics.md lists the alerts.

A backup fails
--------------

1. The node that ran the backup records the failure in the replicated state (`backup/runs/run.py`).
2. Each node's evaluation thread (`alerts/alerts.py`, `_evaluate_rules`) collects its facts
   (`alerts/observer.py`, `gather_facts`). If the backup records cannot be read, their last value
   is used, so that their alerts stay active.
3. The table of rules turns the facts into alerts (`alerts/rules.py`, `evaluate_rules`). Each rule
   is a pure function, here `alerts/backup_rules.py`, `check_backup_failed`.
4. Every node logs the alert, but only one sends it: the leader, or after a minute without one, the
   reachable member with the lowest id (`alerts/alerts.py`, `choose_notification_sender`).
5. Each channel has its own thread (`alerts/notifier.py`, `notify`), so a slow one delays no other.
   It finds what is due (`alerts/message.py`, `find_due_notices`), divides that into messages
   (`alerts/batches.py`, `send_batches`), and sends them (`alerts/channels.py`). Nothing is queued:
   a notice that fails is still due at the next attempt.
6. The delivery is saved, so that a restart does not repeat it
   (`alerts/notifier.py`, `save_alert_episodes`). The file is local, because alerts must work
   without a quorum. A change of leader can therefore repeat a recent notice.
7. Reminders follow until a backup succeeds. The resolution is sent once the alert has stayed
   inactive for a while (`alerts/message.py`, `QUIET_MS`).

Terms
-----

- Episode: one occurrence of an alert, even if it flaps, with its delivery state on one channel.
- Local alert: an alert that each node sends for itself, such as that of a nearly full disk.
- Notice: the report that an episode has begun, continues or has ended.
"""
