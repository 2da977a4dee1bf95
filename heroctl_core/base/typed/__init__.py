"""Convert annotated Python values, such as dataclasses and models, to and from stored ones."""
