"""A backdoor as in Gu et al., 2017: some training examples get a pattern and the attacker's label."""


def stamped(attack, x, ends):
    """Rows of features with the attack's single row of pixels, between the lowest and highest training value."""
    (levels,), (_, left), (low, high) = attack.trigger, attack.at, ends
    x = x.clone()
    for k, level in enumerate(levels):
        x[:, left + k] = low + level * (high - low)
    return x


def poisoned(attack, x, y, order, ends):
    """A hostile client's examples, of which the first in a random order are changed."""
    chosen, x, y = order[: max(1, round(attack.share * len(y)))], x.clone(), y.clone()
    x[chosen], y[chosen] = stamped(attack, x[chosen], ends), attack.target
    return x, y
