"""Agents and ingress writers with real container engines and proxies."""
