"""The `heroctl` command-line interface. Each command in commands/ is imported on demand."""
