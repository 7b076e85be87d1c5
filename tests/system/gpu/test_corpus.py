"""The decoder trains on a GPU, from tokens that stay in their files."""

import pytest

import raysim as rs
from tests.data.corpora import corpus, experiment, tokens, with_header
from tests.system.gpu.both import agree


@pytest.fixture
def sim(tmp_path):
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=8, batch_size=5, clip_norm=1.0)  # into a second epoch
    return experiment(
        corpus(with_header(tmp_path / "a.bin", tokens(800))),
        model=rs.models.Decoder(width=32, depth=1, tied=True),
        local=local,
        rounds=1,
        evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()]),
    )


@pytest.mark.parametrize("form", ["stacked", "loop"])
def test_the_numbers_of_the_cpu(sim, form):
    agree(sim.replaced(execution=rs.Execution(form=form)), form)
