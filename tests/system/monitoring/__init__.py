"""Alerts and metrics with a real mail server and Prometheus."""
