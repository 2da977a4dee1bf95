"""Tokens, policies, roles and permission checks."""
