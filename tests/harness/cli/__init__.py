"""Ways to run `heroctl` in a test: in its process, in a subprocess or on a terminal."""
