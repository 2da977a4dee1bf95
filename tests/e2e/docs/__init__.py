"""The programs of the README, the manual and the examples, run as printed."""
