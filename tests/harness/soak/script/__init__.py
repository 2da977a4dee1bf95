"""Age a script that only opens, writes and closes. `scripts/soak --script` runs this package."""
