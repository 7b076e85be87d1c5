import tempfile
from pathlib import Path

import pytest


@pytest.fixture
def home():
    """A folder with a short path, for sockets live in it; empty again afterwards."""
    with tempfile.TemporaryDirectory(prefix="rc", dir="/tmp", ignore_cleanup_errors=True) as folder:
        yield Path(folder)
