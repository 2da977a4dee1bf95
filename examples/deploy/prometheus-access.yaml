# The token with which Prometheus scrapes /metrics. `heroctl apply -f FILE` prints it once.
# Without these rules, the series of backups, jobs, tasks and alert channels would be missing.
kind: policy
name: prometheus
rules:
  - {resource: backup, name: "*", actions: [list]}
  - {resource: extension, name: "*", actions: [list]}
  - {resource: job, name: "*", actions: [list]}
  - {resource: task, name: "*", actions: [list]}
  - {resource: operator, name: alerts, actions: [read]}
---
kind: token
name: prometheus
policies: [prometheus]
