"""Clusters whose nodes stop, freeze, diverge or lose their files."""
