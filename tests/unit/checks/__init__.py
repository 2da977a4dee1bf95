"""Rules that hold across all modules."""
