"""Enable the `control_plane` and `cluster` fixtures. Run `pytest` in this directory."""

pytest_plugins = ["heroctl_core.testing"]
