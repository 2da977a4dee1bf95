"""The server and other commands as processes: start, reload, signals and exit codes."""
