"""Freed memory is reused while clients train, and returned afterwards."""

import platform
import subprocess
import sys

import pytest

from raysim._clients.hardware import malloc_tuning

# In a new process, whose heap has no free room yet; the module is loaded without torch.
FAULTS = f"""
import resource, runpy
reusing_memory = runpy.run_path({malloc_tuning.__file__!r})["reusing_memory"]
resident = lambda: int(open("/proc/self/statm").read().split()[1])

def faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(5):
        b"1" * 100_000_000
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

usual, before = faults(), resident()
with reusing_memory():
    reusing = faults()
print(reusing / usual, (resident() - before) * resource.getpagesize())
"""


def measured(**environment):
    return map(float, subprocess.check_output([sys.executable, "-c", FAULTS], env=environment).split())


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_large_blocks_are_mapped_once_unless_the_user_has_tuned_the_allocator():
    share, kept = measured()
    assert share < 0.5
    assert kept < 10e6
    assert next(measured(MALLOC_TOP_PAD_="0")) > 0.5
