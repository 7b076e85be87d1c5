"""To be merged."""

from raysim.runtime.actors.local_fleet import HostLost


class NoHosts(HostLost):
    """Hosts died, and the run cannot wait any longer for others."""
