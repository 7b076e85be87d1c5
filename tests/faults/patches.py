"""The planted faults by name, and the test that finds each."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
PATCHES = {patch.stem: patch for patch in sorted(Path(__file__).parent.glob("*.patch"))}


def named_test(patch):
    return patch.read_text(encoding="utf-8").partition("\n")[0]
