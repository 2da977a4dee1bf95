"""Age the README's program on small volumes. `scripts/soak --embedded` runs this package."""
