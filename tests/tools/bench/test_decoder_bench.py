"""The loop by hand of the decoder's bench trains as raysim does."""

import numpy as np
import pytest
import torch

from raysim._tools.bench import decoder_model_timing


@pytest.mark.slow
@pytest.mark.parametrize("case", ["diloco", "parallel", "alone"])
def test_both_end_in_the_same_weights(case, tmp_path, monkeypatch):
    sizes = {
        "MODEL": decoder_model_timing.Decoder(width=8, depth=1, hidden=8),
        "VOCABULARY": 9,
        "LENGTH": 8,
        "SHARD": 99,
    }
    for name, value in (sizes | {"CLIP": 0.1, "LR": 0.01}).items():
        monkeypatch.setattr(decoder_model_timing, name, value)
    decoder_model_timing.write_corpus(tmp_path, 2)
    np.full(99, 3, np.uint16).tofile(
        tmp_path / "train_0.bin"
    )  # so that batches are alike, wherever they are drawn
    sim = decoder_model_timing.simulation(case, tmp_path, rounds=2)
    with torch.random.fork_rng(devices=[]):
        loop = decoder_model_timing.DecoderLoop(case, tmp_path)
        initial = list(sim.initial_model().parameters())
        for p, start in (
            *zip(loop.parameters, initial, strict=True),
            *zip(loop.shared, initial, strict=False),
        ):
            p.data.copy_(start)
        loss = loop.run(2)["loss"]
    result = sim.run(None)
    assert result.metrics["loss"].iloc[-1] == pytest.approx(loss, rel=1e-4)
    torch.testing.assert_close(result.model().head.weight, loop.net.head.weight, rtol=1e-3, atol=1e-4)
