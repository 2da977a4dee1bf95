"""One module per console page, each of which turns API responses into a template model."""
