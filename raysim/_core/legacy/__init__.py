"""Keeps the module names of earlier releases working, for imports, pickles and digests."""
