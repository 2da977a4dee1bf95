"""The status, readiness, metrics and alerts of real nodes."""
