"""The data folder of a node: what is in it, whose it is, and whether it may be used."""
