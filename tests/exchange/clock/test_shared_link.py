"""A fairly shared link against a plain one in exact fractions, and what its events cost."""

import heapq
import math
import random
from fractions import Fraction

import numpy as np
import pytest

from raysim._exchange.clock.base_classes import NEVER, SECOND
from raysim._exchange.clock.fair_bandwidth_sharing import FOREVER, TICKS, SharedLink
from raysim._exchange.clock.server_link import contention_delays
from tests.system.reference.link import passed


def drawn(seed):
    """A capacity, and messages (begin, bits, own rate, cut) with many ties."""
    draw, few = random.Random(seed), seed % 2
    rate = lambda: draw.choice([1, 2, 6, None]) if few else draw.randint(1, 30)
    cut = lambda: draw.choice([None, None, draw.randint(0, 30)])
    messages = {i: (draw.randint(0, 12), 6 * draw.randint(1, 8), rate(), cut()) for i in range(14)}
    return draw.choice([6, 12, 40]), messages


@pytest.mark.parametrize("seed", range(40))
def test_messages_end_as_on_the_plain_link(seed):
    capacity, messages = drawn(seed)
    begin, bits, own, cut = zip(*messages.values(), strict=True)
    own = np.array([rate or math.inf for rate in own])
    until = np.array([NEVER if at is None else at * SECOND for at in cut])
    delay = contention_delays(capacity, np.array(begin) * SECOND, np.zeros(14), np.array(bits), own, until)
    found = begin + bits / np.minimum(own, capacity) + delay
    for i, end in passed(Fraction(capacity), messages).items():
        assert found[i] > cut[i] if end == math.inf else found[i] == pytest.approx(end, abs=1e-12)


@pytest.mark.parametrize("seed", range(10))
def test_a_link_that_is_rebuilt_at_every_event_continues_exactly(seed):
    def ends(rebuilt):
        capacity, messages = drawn(seed)
        link, found, second = SharedLink(capacity / 7), [], SECOND * TICKS
        for i, (begin, bits, own, cut) in messages.items():
            link.add(i, begin * second, bits, (own or math.inf) / 7, cut * 7 * second if cut else FOREVER)
        while link.next < FOREVER:
            found += link.advance()
            if rebuilt:
                link = SharedLink(capacity / 7, link.now, link.state.remaining_transfers())
                found += link.advance() if link.next == link.now else []
        return sorted(found)

    assert len(ends(False)) == 14
    assert ends(True) == ends(False)


def test_messages_that_take_turns_are_not_delayed():
    at = np.arange(50) * SECOND // 2
    assert not contention_delays(2 / 3, at, np.zeros(50), np.full(50, 0.25), np.full(50, 1 / 3)).any()


@pytest.mark.parametrize("load", [1.0, 5.0])
@pytest.mark.parametrize("sigma", [0.0, 1.0])
def test_work_grows_about_as_the_number_of_messages(load, sigma, monkeypatch):
    """Also where the link is just full, and every event changes which messages their own link limits."""
    pushes, push = [], heapq.heappush
    monkeypatch.setattr(heapq, "heappush", lambda heap, entry: pushes.append(push(heap, entry)))
    rng, n = np.random.default_rng(0), 4000
    at, own = rng.integers(0, 4 * SECOND, n), rng.lognormal(0, sigma, n)
    assert contention_delays(n / 4 / load, at, np.zeros(n), np.ones(n), own).any()
    assert len(pushes) < 10 * n
