"""Local copies: all rows of one kind, kept as the cluster has them. Source of the rows: anybody."""
