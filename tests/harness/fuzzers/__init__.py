"""Malformed and hostile input for the Raft port, the HTTP server and the parsers."""
