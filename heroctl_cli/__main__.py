"""Entry point for `python -m heroctl_cli`, which is equivalent to `heroctl`."""

from .main import main

if __name__ == "__main__":
    main()
