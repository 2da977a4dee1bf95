"""The agent, which makes one machine run what its stored orders say."""
