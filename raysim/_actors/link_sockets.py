"""Watches and ends gloo's connections from outside.

gloo cannot cancel a wait, and does not always end one whose connection breaks: it forgets a message that has half
arrived, and it deadlocks if a write fails while another peer's message comes in.
"""

from __future__ import annotations

import contextlib
import os
import socket
import stat
from collections.abc import Collection

Ends = tuple[bytes, bytes]
"""This end of a connection and the other one, each as port and host in the form of a C ``sockaddr``."""


class LinkSockets:
    """This process's present connections from or to an address in the entries of gloo's store."""

    def __init__(self, entries: Collection[bytes] = ()) -> None:
        self._ends: dict[int, Ends] = {}
        for number in map(int, os.listdir("/dev/fd") if entries else ()):
            ends = _ends_of_descriptor(number)
            if ends and any(end in entry for end in ends for entry in entries):
                self._ends[number] = ends

    def are_open(self) -> bool:
        """Return whether none has been reset or closed."""
        return all(_ends_of_descriptor(number) == ends for number, ends in self._ends.items())

    def shut_down(self) -> None:
        """End those that are open, which both ends notice."""
        for number, ends in self._ends.items():
            with contextlib.suppress(OSError), _copy_socket(number) as copy:
                if _ends(copy) == ends:  # else the number belongs to another socket by now
                    copy.shutdown(socket.SHUT_RDWR)


def _ends_of_descriptor(number: int) -> Ends | None:
    with contextlib.suppress(OSError), _copy_socket(number) as copy:
        return _ends(copy)
    return None


def _copy_socket(number: int) -> socket.socket:
    # gloo's sockets do not block. Python could change the mode of one that does.
    if not stat.S_ISSOCK(os.fstat(number).st_mode) or os.get_blocking(number):
        raise OSError("not a socket of gloo")
    return socket.socket(fileno=os.dup(number))


def _ends(connection: socket.socket) -> Ends | None:
    family = connection.family
    if family not in (socket.AF_INET, socket.AF_INET6):
        return None
    flow = bytes(4 if family == socket.AF_INET6 else 0)
    pack = lambda end: end[1].to_bytes(2, "big") + flow + socket.inet_pton(family, end[0].partition("%")[0])
    return pack(connection.getsockname()), pack(connection.getpeername())
