"""The nodes on this machine: their files and keys, and the local clusters of `heroctl dev`."""
