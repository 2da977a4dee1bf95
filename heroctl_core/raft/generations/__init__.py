"""Handle encounters between different generations of a cluster, such as after a restore."""
