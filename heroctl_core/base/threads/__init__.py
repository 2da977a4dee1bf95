"""Threads and the process that they run in: pools, forks, signals, deadlines and exit."""
