"""Locate a cluster and communicate with it: addresses, contexts and local nodes."""
