"""Start and stop replicas as containers or plain processes."""
