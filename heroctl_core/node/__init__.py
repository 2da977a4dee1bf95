"""Assembly of a running node from its components, and offline access to a stopped node."""
