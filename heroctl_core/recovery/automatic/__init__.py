"""Recover a lost cluster when its empty nodes start, as `cluster.recover` requests."""
