"""Code shared by `heroctl init`, `join` and `recover`, which set up a node on this machine."""
