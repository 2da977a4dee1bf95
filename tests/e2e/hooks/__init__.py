"""The hooks of extensions, and a service's own data in snapshots and restores."""
