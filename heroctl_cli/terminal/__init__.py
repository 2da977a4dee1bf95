"""Terminal and process support: output, tables, progress, signals and logging."""
