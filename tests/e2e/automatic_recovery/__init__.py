"""Nodes with `recover=True`: empty disks, handovers and last uploads."""
