"""The HTTP API of real nodes: listeners, TLS, load and the OpenAPI document."""
