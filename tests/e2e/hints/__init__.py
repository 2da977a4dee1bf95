"""An operator follows the advice of each alert and refusal until the cluster is healthy."""
