"""Commands and nodes that run as root or as another user."""
