"""The loads and checks of scripts/faults for reported ages, watches and revoked tokens."""
