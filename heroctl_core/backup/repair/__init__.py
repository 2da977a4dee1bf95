"""Self-repair: verify what the recovery window depends on, and replace what is damaged or lost."""
