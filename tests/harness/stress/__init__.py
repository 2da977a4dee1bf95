"""Stress tests of real processes, their workloads, and the checkers of their histories."""
