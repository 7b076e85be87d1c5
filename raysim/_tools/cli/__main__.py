"""``python -m raysim.cli``."""

from raysim._tools.cli import main

main()
