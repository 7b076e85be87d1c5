"""``python -m raysim``."""

from raysim._tools.cli import main

if __name__ == "__main__":
    main()
