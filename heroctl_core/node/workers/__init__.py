"""One node for all worker processes of a service: `connect` and what keeps that node running."""
