"""Which errors count as full memory, so that fewer clients train at once."""

import pytest

from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory

ASSERTION = 'NVML_SUCCESS == r INTERNAL ASSERT FAILED at "/pytorch/c10/cuda/%s":1154, please report a bug'


@pytest.mark.parametrize(("file", "is_full"), [("CUDACachingAllocator.cpp", True), ("driver_api.cpp", False)])
def test_a_full_mig_slice_is_told_from_other_failures_of_nvml(file, is_full):
    assert is_out_of_memory(RuntimeError(ASSERTION % file)) == is_full
