"""Disposable machines, networks and containers. They need root."""
