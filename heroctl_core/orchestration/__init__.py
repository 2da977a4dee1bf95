"""The scheduler, agent and ingress writer, which run jobs using only the public API."""
