"""Series [n, length, features] reach networks unchanged, although arrays of three axes may also be images."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.support.cases_in_turn import in_turn
from tests.support.plain import Calling, assert_as_in_torch, assert_refused, by_hand, data, sim

SERIES = torch.randn(60, 9, 4, generator=torch.Generator().manual_seed(4))

NETWORKS = {
    "recurrent": lambda: Calling(
        lambda layers, x: layers[1](layers[0](x)[0][:, -1]), nn.GRU(4, 5, batch_first=True), nn.Linear(5, 3)
    ),
    "convolution": lambda: nn.Sequential(nn.Conv1d(9, 5, 3), nn.ReLU(), nn.Flatten(), nn.Linear(10, 3)),
    "last step": lambda: Calling(lambda layers, x: layers[0](x[:, -1]), nn.Linear(4, 3)),
    "mean over time": lambda: Calling(lambda layers, x: layers[0](x.mean(1)), nn.Linear(4, 3)),
    "flat": lambda: nn.Sequential(nn.Flatten(), nn.Linear(36, 3)),
}


@pytest.mark.slow
@pytest.mark.parametrize(("form", "name"), in_turn(["loop", "stacked"], NETWORKS))
def test_series_train_as_in_torch(name, form):
    assert_as_in_torch(NETWORKS[name], SERIES, form=form)


@pytest.mark.slow
def test_a_resumed_run_passes_the_same_inputs(tmp_path):
    experiment = sim(NETWORKS["recurrent"], data(SERIES))
    experiment.replaced(rounds=1).run(tmp_path / "run")
    assert torch.equal(rs.resume(tmp_path / "run", experiment).x_P, experiment.run(None).x_P)


@pytest.mark.slow
def test_images_of_three_axes_keep_their_channel():
    net = lambda: nn.Sequential(nn.Conv2d(1, 2, 3), nn.Flatten(), nn.Linear(28, 3))
    result = sim(net, data(SERIES)).run(None)
    np.testing.assert_allclose(result.metrics["loss"], by_hand(net, SERIES.unsqueeze(1)), rtol=1e-5)


def test_errors_name_the_shape_of_the_given_inputs():
    wrong = lambda: Calling(lambda layers, x: layers[0](x)[0][:, -1], nn.GRU(6, 3, batch_first=True))
    assert_refused(r"float32 \[\d+, 9, 4\].*Expected 6, got 4", wrong, data(SERIES))
