"""A node's status, alerts and own metrics."""
