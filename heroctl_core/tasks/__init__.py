"""Cluster-wide cron: scheduling decisions, stored run history and the task runner."""
