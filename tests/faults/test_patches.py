"""The planted faults keep up with the source and the tests."""

import subprocess

import pytest

from tests.faults.patches import PATCHES, ROOT, named_test


@pytest.mark.parametrize("name", PATCHES)
def test_a_fault_applies_and_names_a_test(name):
    done = subprocess.run(
        ["git", "apply", "--check", PATCHES[name]], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 0, f"Plant this fault in today's source again: {done.stderr}"
    file, _, test = named_test(PATCHES[name]).partition("::")
    assert f"def {test.partition('[')[0]}(" in (ROOT / file).read_text(encoding="utf-8")
