"""The ingress writer, which configures nginx or Caddy from routes and reports."""
