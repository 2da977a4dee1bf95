"""Load a node's keys, and move it through a key change."""
