"""Members that join, leave, move or are replaced."""
