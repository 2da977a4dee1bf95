"""Nodes, logs and buckets without processes or sockets, for the default tier."""
