"""The Ray that the tests of one process share."""

from pathlib import Path

import pytest
import ray


def start_shared_ray():
    """Start a local Ray with four logical CPUs and no GPU."""
    with pytest.MonkeyPatch.context() as patch:
        # Its workers find the tests' parts there, whichever test starts it.
        patch.chdir(Path(__file__).parents[2])
        ray.init(
            address="local",
            num_cpus=4,
            num_gpus=0,
            include_dashboard=False,
            log_to_driver=False,
            logging_level="ERROR",
            object_store_memory=200_000_000,
        )
