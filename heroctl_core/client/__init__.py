"""The client of the HTTP API: connections, retries, responses and errors."""
