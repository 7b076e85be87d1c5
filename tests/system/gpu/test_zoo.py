"""On a machine with a GPU, a program trains where its author meant, as its plain loop does there."""

import pytest

import raysim as rs
from tests.system.zoo.layouts import in_layout
from tests.system.zoo.runs import EXPECTED_WARNINGS, assert_agrees, plain_loop, simulation

pytestmark = [
    EXPECTED_WARNINGS,
    pytest.mark.filterwarnings("ignore:_ctc_loss_backward_cuda does not have a deterministic"),
]
CASES = [
    "vae/global",
    "gan/argument",
    "word_model/global",
    "qat/argument",
    "speech/argument",
    "swa/none",
    "maml/none",
]
"""``tests/system/zoo`` has all programs on the CPU."""


@pytest.mark.parametrize("case", CASES)
def test_a_program_agrees_with_its_plain_loop(case):
    program, device = in_layout(*case.split("/"))
    events = []
    result = simulation(program).run(None, on_event=events.append)
    assert_agrees(result, plain_loop(program, device=device))
    *_, ready = (event for event in events if isinstance(event, rs.events.Ready))
    assert ("GPU" in ready.device) == (device.type == "cuda")
