"""Plants each fault in a copy of the tree, and expects a test to fail: ``python -m tests.faults [NAME ...]``.

The first line of ``NAME.patch`` names that test, as pytest takes it. The second says what goes wrong.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.patches import PATCHES, ROOT, named_test

COPY = ROOT / "build/faults"  # always the same place, where Numba finds what it has compiled
SIMULATED_GPU = ROOT / "build/gpu/bin/python"  # which .ci/run full installs


def copy_tree():
    """Copy the files that git does not ignore, with their times."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = set(subprocess.check_output(command, cwd=ROOT, text=True).split("\0"))
    for file in list(COPY.rglob("*")):
        if file.is_file() and "__pycache__" not in file.parts:
            file.unlink()
    for name in names:
        if (ROOT / name).is_file():
            (COPY / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, COPY / name)


def is_found(patch: Path) -> bool:
    """Whether the patch's test fails. One that is skipped, missing or not collected has found nothing."""
    apply = ["git", "apply", f"--directory={COPY.relative_to(ROOT)}", patch]
    subprocess.run(apply, cwd=ROOT, check=True)
    test = named_test(patch)
    python = (
        SIMULATED_GPU if test.startswith("tests/system/gpu") and SIMULATED_GPU.exists() else sys.executable
    )
    done = subprocess.run(
        [python, "-m", "pytest", "-x", "-q", "--tb=no", "-m", "", test],
        cwd=COPY,
        env=os.environ | {"PYTHONPATH": str(COPY)},  # for the processes that the test starts
        capture_output=True,
        text=True,
    )
    subprocess.run([*apply, "--reverse"], cwd=ROOT, check=True)
    failure = next((line for line in done.stdout.splitlines() if line.startswith(("FAILED", "ERROR"))), "")
    found = done.returncode == pytest.ExitCode.TESTS_FAILED and bool(failure)
    print(
        f"found     {patch.stem}: {failure}" if found else f"SURVIVED  {patch.stem}\n{done.stdout}",
        flush=True,
    )
    return found


def main(names):
    if unknown := sorted(set(names) - PATCHES.keys()):
        sys.exit(f"tests/faults has no patch named {', '.join(unknown)}.")
    copy_tree()
    found = [is_found(PATCHES[name]) for name in names or PATCHES]
    print(f"{sum(found)} of {len(found)} faults were found.")
    sys.exit(not all(found))


main(sys.argv[1:])
