"""Services for jobs, secrets, settings, ingress routes and nodes."""
