"""Locks between processes, also on disks that have none."""

from __future__ import annotations

import fcntl


def lock_file(descriptor: int, *, wait: bool) -> bool:
    """Lock an open file or folder until it is closed, or its process ends.

    Args:
        descriptor: of the open file or folder.
        wait: whether to wait for another process that holds the lock.

    Returns:
        False if the disk has no locks, such as Lustre without the option ``flock``, or NFS without its lock service.

    Raises:
        BlockingIOError: another process holds the lock, and ``wait`` is false.
    """
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise
    except OSError:  # file systems disagree on the code: ENOSYS, ENOLCK, EOPNOTSUPP, EBADF or 524
        return False
    return True
