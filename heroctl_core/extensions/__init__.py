"""Typed extensions: a service's own replicated rows as Python values."""
