"""The values through which the scheduler, agents and proxies run jobs."""
