"""The leader's in-memory lock leases and queues."""
