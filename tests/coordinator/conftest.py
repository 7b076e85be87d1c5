"""What tests of the runtime share."""

import pytest

from raysim._core.files import file_systems
from tests.coordinator import moody


@pytest.fixture
def moody_storage(monkeypatch, tmp_path):
    """An empty storage, no pauses, and working folders that the test can see."""
    moody.forget()
    monkeypatch.setattr(file_systems, "PAUSES", (0.0, 0.0))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
