"""The generators of the files that scripts/generate writes."""
