"""Restores and recoveries by an operator, and the fencing of the previous cluster."""
