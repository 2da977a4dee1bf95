"""Installation, upgrades and key changes under systemd, in containers and in pods."""
