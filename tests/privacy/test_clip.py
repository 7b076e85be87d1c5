"""Clipping equals naive loops, and the adaptive length follows a quantile."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.client_blocks import sample_cohort_ids
from raysim._core import streams
from raysim._exchange.channel.transform_server_context import ServerContext
from raysim._exchange.rule import Rule
from tests.privacy.senders import sender
from tests.support.experiments import digits

AdaptiveClip, Clip = rs.privacy.AdaptiveClip, rs.privacy.Clip


def rows(C=24, P=50, seed=0):
    return streams.normal(streams.key(seed, "rows"), C, P) * torch.linspace(0.01, 2, C)[:, None]


@pytest.mark.parametrize(("norm", "block"), [(1e-3, 8), (1.0, 1), (3.0, 3), (1e6, 8)])
def test_clip_equals_naive_in_any_block(norm, block):
    x_CP = rows()
    x_CP[2] = 0
    whole = Clip(norm=norm).apply(x_CP.clone(), sender(24)[0])[0]
    pieces = [Clip(norm=norm).apply(p.clone(), sender(len(p))[0])[0] for p in x_CP.split(block)]
    assert torch.equal(torch.cat(pieces), whole)
    for c in range(24):
        x = x_CP[c].double().numpy()
        length = np.sqrt((x**2).sum())
        expected = x if length <= norm else x * norm / length
        np.testing.assert_allclose(whole[c], expected, rtol=1e-5, atol=1e-9)


def test_clip_reports_longer_rows_and_does_not_change_the_bits():
    x_CP, (made, reports) = rows(), sender(24)
    _, bits = Clip(norm=5.0).apply(x_CP.clone(), made)
    assert bits is None
    assert reports["clipped"].tolist() == [float(x.norm() > 5.0) for x in x_CP]
    assert 0 < reports["clipped"].sum() < 24


class Server:
    """A server context that lasts several rounds."""

    def __init__(self, clients):
        self.state, self.clients, self.round = {}, clients, 0

    def play(self, clip, lengths_C):
        """One round with rows of these lengths; returns S and the context's notes."""
        notes, C = {}, len(lengths_C)
        key = streams.key(0, self.round, "uplink", 0)
        reports = {}
        context = ServerContext(self.round, C, self.clients, self.state, reports, notes.__setitem__, key)
        made, told = sender(C, known=clip.told(context))
        x_CP = torch.zeros(C, 4)
        x_CP[:, 1] = lengths_C
        clip.apply(x_CP, made)
        reports |= {name: value.numpy() for name, value in told.items()}
        clip.settle(context)
        self.round += 1
        return notes["clip_norm"], x_CP.norm(dim=1)


@pytest.mark.parametrize(
    ("quantile", "rate", "initial"), [(0.5, 0.2, 0.1), (0.3, 1.0, 500.0), (0.9, 0.05, 3.0)]
)
def test_adaptive_clip_equals_the_naive_recursion(quantile, rate, initial):
    clip, server = AdaptiveClip(initial=initial, quantile=quantile, rate=rate), Server(100)
    lengths = np.exp(np.asarray(streams.normal(streams.key(3, "lengths"), 60, 20)))
    S = initial
    for number in range(60):
        used, clipped = server.play(clip, torch.from_numpy(lengths[number]))
        assert used == pytest.approx(S, rel=1e-5)
        np.testing.assert_allclose(clipped, np.minimum(lengths[number], S), rtol=1e-5)
        b = sum(length <= S for length in lengths[number]) / 20
        S = S * np.exp(-rate * (b - quantile))


@pytest.mark.slow
def test_noise_on_the_number_of_clients_has_the_given_size():
    """All rows are short here, so log S decreases by rate (1 + noise / cohort - quantile)."""
    clip, server = AdaptiveClip(initial=1e30, rate=0.01, noise=5.0), Server(40)
    used = np.log([server.play(clip, torch.ones(40))[0] for _ in range(801)])
    noise = (-np.diff(used) / 0.01 - 0.5) * 40
    assert abs(noise.mean()) < 5 * 5.0 / np.sqrt(800)
    assert noise.std() == pytest.approx(5.0, rel=0.15)


@dataclass(frozen=True)
class Known(Rule):
    """Clients send rows of length number + 1, and later clients have larger weights."""

    def round(self, clients, server):
        clients.mean(numbered, server.x_P)
        return server.at(server.x_P)


def numbered(cohort, x_P):
    rows_CP = torch.zeros(len(cohort), len(x_P))
    rows_CP[:, 3] = torch.from_numpy(cohort.ids_C).float() + 1
    return rows_CP


@pytest.mark.slow
@pytest.mark.parametrize("block", [3, 8])
def test_all_clients_have_equal_weight_in_the_quantile(block):
    fields = {"rule": Known(), "execution": rs.Execution(block=block), "rounds": 12}
    clip = AdaptiveClip(initial=1.0, rate=0.5)
    result = digits(uplink=(clip,), **fields).run(None)
    S, used = 1.0, []
    for number in range(12):
        lengths = sample_cohort_ids(0, number, 30, 8) + 1
        used.append(S)
        S *= np.exp(-0.5 * ((lengths <= S).mean() - 0.5))
    np.testing.assert_allclose(result.metrics["clip_norm"].iloc[1:], used, rtol=1e-5)
    plain = digits(**fields).run(None).metrics
    assert (result.metrics["bits_up"] == plain["bits_up"]).all()
    assert result.metrics["bits_down"].iloc[-1] == plain["bits_down"].iloc[-1] + 12 * 8 * 32
