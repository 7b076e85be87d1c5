"""Tells raysim's own code from all other, which may do anything.

Whether that other code is in the user's files, and so may be edited, is for ``user_code/import_paths.is_own`` to say.
"""

from __future__ import annotations


def is_built_in(thing: object) -> bool:
    """Return whether a class or function is part of raysim. A user's subclass of one of raysim's is not."""
    return str(getattr(thing, "__module__", "")).partition(".")[0] == "raysim"
