"""TLS between members, key changes, revocations, and secrets that must not leak."""
