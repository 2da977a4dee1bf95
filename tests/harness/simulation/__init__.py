"""The deterministic simulator: simulated networks, disks, clocks, operators and their checks."""
