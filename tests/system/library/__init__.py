"""The library in application servers and Patroni, with old dependencies and under pyright."""
