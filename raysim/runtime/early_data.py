"""Read an experiment's data files in the user's process while Ray and the coordinator start on this machine."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING

from raysim.core.interfaces import Dataset
from raysim.data import loading
from raysim.engine.threads import threads
from raysim.engine.torch_defaults import torch_defaults
from raysim.files.file_paths import paths
from raysim.runtime.events import EventLog, Watch
from raysim.spec.writing import own_parts

if TYPE_CHECKING:
    from raysim.simulation import Simulation


@contextlib.contextmanager
def read_meanwhile(simulation: Simulation, watch: Watch) -> Iterator[list[Dataset]]:
    """Read the data in a thread during the context; afterwards the list holds them.

    It stays empty for data without files, which are quickly made, and for users' code, which may not expect a thread.
    If reading fails, the coordinator tries again and reports the error.

    Args:
        simulation: the experiment.
        watch: receives warnings about the data.
    """
    data, read = simulation.data, list[Dataset]()
    if not paths(data) or any(True for _ in own_parts(data, "data")):
        yield read
        return

    def reading() -> None:
        # The coordinator's settings, so that sums over the data have the same bits.
        with contextlib.suppress(Exception), torch_defaults(), threads(simulation.placement.threads):
            read.append(loading.read(data))

    thread = threading.Thread(target=reading, daemon=True)
    with EventLog(watch).warnings_added():
        thread.start()
        yield read
        thread.join()
