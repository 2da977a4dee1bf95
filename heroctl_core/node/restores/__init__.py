"""Save and restore the state of a running or stopped node."""
