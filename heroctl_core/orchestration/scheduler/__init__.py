"""Decide where and when each job runs. Only the elected scheduler writes allocations."""
