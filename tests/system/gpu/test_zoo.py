"""On a machine with a GPU, each program trains where its author meant, as its plain loop does there, and repeats."""

import re

import pytest

import raysim as rs
from tests.system.gpu.both import python
from tests.system.zoo.catalogue import PROGRAMS
from tests.system.zoo.layouts import LAYOUTS, in_layout
from tests.system.zoo.runs import EXPECTED_WARNINGS, assert_agrees, plain_loop, simulation

pytestmark = [
    EXPECTED_WARNINGS,
    pytest.mark.filterwarnings("ignore:_ctc_loss_backward_cuda does not have a deterministic"),
]
LEFT_OUT = {
    *(f"detection/{layout}" for layout in LAYOUTS),  # the CPU build of torch has no matching torchvision here
    *("recommender/argument", "recommender/global"),  # the simulated device has no sparse tensors
    "multilabel/none",  # DataParallel takes the GPU, so this fails in plain PyTorch too
}
CASES = [case for name in PROGRAMS for layout in LAYOUTS if (case := f"{name}/{layout}") not in LEFT_OUT]


@pytest.mark.sample(4)
@pytest.mark.parametrize("case", CASES)
def test_a_program_agrees_with_its_plain_loop(case):
    program, device = in_layout(*case.split("/"))
    events = []
    result = simulation(program).run(None, on_event=events.append)
    assert_agrees(result, plain_loop(program, device=device))
    *_, ready = (event for event in events if isinstance(event, rs.events.Ready))
    assert ("GPU" in ready.device) == (device.type == "cuda")


@pytest.mark.timeout(1500)
@pytest.mark.parametrize(
    "cases",
    [["vae/global", "gan/argument"], pytest.param(CASES, marks=pytest.mark.exhaustive)],
    ids=["two", "all"],
)
def test_programs_repeat_in_new_processes(cases):
    """The second process takes them in reverse, so that another is the first to use CUDA."""
    digests = lambda order: sorted(
        re.findall("^digest .*", python("-m", "tests.system.zoo.layouts", *order), re.M)
    )
    first = digests(cases)
    assert len(first) == len(cases)
    assert first == digests(cases[::-1])
