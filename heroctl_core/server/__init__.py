"""The HTTP API: a route table on top of the node's services, and its transport in http/."""
