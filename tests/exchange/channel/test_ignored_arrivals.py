"""Ignoring a client's result is the same method as adding it with the weight 0."""

from dataclasses import dataclass

import pytest

import raysim as rs
from raysim import parts
from tests.support.experiments import digits


@dataclass(frozen=True)
class SkipsEveryThird(parts.Asynchronous):
    reads: bool
    buffer: int

    @property
    def arrivals(self):
        return self.buffer

    def arrive(self, arrivals, server):
        if server.round % 3 != 1:
            return server.at(server.x_P + arrivals.sum(0.5))
        return server.at(server.x_P + arrivals.sum(0.0) if self.reads else server.x_P)


@pytest.mark.slow
@pytest.mark.parametrize("buffer", [1, 3])
@pytest.mark.parametrize("has_memory", [False, True])
def test_an_unread_result_is_gone_and_its_bits_count(buffer, has_memory):
    uplink = (rs.compressors.Feedback(rs.compressors.TopK(0.1)),) * has_memory
    devices = rs.Devices(jitter=rs.devices.LogNormal(sigma=0.7))
    ignored, zeroed = (
        digits(
            rule=SkipsEveryThird(reads, buffer), devices=devices, uplink=uplink, rounds=20, evaluate_every=20
        ).run(None)
        for reads in (False, True)
    )
    assert ignored.x_P.equal(zeroed.x_P)
    assert ignored.totals["bits_up"] == zeroed.totals["bits_up"]
