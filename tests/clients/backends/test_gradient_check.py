"""Forms are compared with the loop by a sketch of their gradients, in which every number counts."""

import pytest

from raysim._clients.backends import gradient_check
from raysim._clients.backends.client_loop import Loop
from raysim._clients.worker import ClientWorker
from raysim._coordinator.prepare import prepare
from tests.support.experiments import digits

PIECE = 128


@pytest.mark.parametrize(
    "fault",
    [
        lambda grad_CP: grad_CP[:, -10:].zero_(),
        lambda grad_CP: grad_CP[:, PIECE + 1].fill_(float("nan")),
        lambda grad_CP: grad_CP[:, : 2 * PIECE].copy_(grad_CP[:, : 2 * PIECE].roll(PIECE, 1)),
        lambda grad_CP: grad_CP.copy_(grad_CP.flip(0)),
    ],
    ids=["last layer", "one number", "pieces swapped", "clients swapped"],
)
def test_a_fault_anywhere_in_a_large_gradient_is_found(fault, monkeypatch):
    class Faulty(Loop):
        def gradient(self, x_CP, batch):
            loss_C, grad_CP = super().gradient(x_CP, batch)
            fault(grad_CP)
            return loss_C, grad_CP

    monkeypatch.setattr(gradient_check, "PIECE", PIECE)
    host = ClientWorker(prepare(digits()).setup, "cpu")
    assert not gradient_check.disagreement(host.network, host.examples, Loop(host.network))
    assert gradient_check.disagreement(host.network, host.examples, Faulty(host.network))
