"""Jobs that a real agent runs."""
