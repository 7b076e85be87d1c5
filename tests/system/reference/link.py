"""A link that messages share fairly, in exact fractions: all rates are recomputed at every event."""

import math
from fractions import Fraction


def fair_rates(capacity, wishes):
    """Max-min fair rates: from the most modest on, each gets its wish or an equal part of what is left."""
    rates = {}
    for key in sorted(wishes, key=wishes.get):
        rates[key] = min(wishes[key], Fraction(capacity - sum(rates.values()), len(wishes) - len(rates)))
    return rates


def passed(capacity, messages):
    """When each message has passed the link; infinity for one that is cut off.

    Args:
        capacity: bits per second; None for no limit.
        messages: key -> (when it begins, its bits, its own link's rate or None, when it is cut off or None).
    """
    ends, left, wish, until = {}, {}, {}, {}
    for key, (begin, bits, rate, cut) in messages.items():
        until[key] = math.inf if cut is None else cut
        if capacity is None or not bits:
            ends[key] = begin + (0 if rate is None else Fraction(bits) / rate)
        else:
            ends[key], left[key], wish[key] = math.inf, Fraction(bits), rate or capacity
    now = 0
    while left := {key: bits for key, bits in left.items() if bits and until[key] > now}:
        rates = fair_rates(capacity, {key: wish[key] for key in left if messages[key][0] <= now})
        events = [now + left[key] / rate for key, rate in rates.items()]
        then = min(events + [at for key in left for at in (messages[key][0], until[key]) if at > now])
        for key, rate in rates.items():
            left[key] -= rate * (then - now)
            if not left[key]:
                ends[key] = then
        now = then
    return ends
