"""The simulation of `cluster.recover`. world.py describes it."""
