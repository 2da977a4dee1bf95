"""Real nodes together with their buckets, agents, proxies and applications."""
