"""The manual and the examples agree with the code."""
