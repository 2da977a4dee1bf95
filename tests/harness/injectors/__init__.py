"""Inject faults into disks, clocks, networks, buckets and threads."""
