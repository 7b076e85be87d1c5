"""Experiments that cover every pair of feature values at least once, by a greedy search.

Sets of values are the bits of whole numbers, so that the search takes no time when tests are collected.
"""

import itertools
import random


class Covering:
    """Choices of a value for every feature, in which every pair of values appears that can.

    Args:
        features: the values of each feature.
        impossible: pairs ((feature, value), (feature, value)) that may not appear.
        seed: of the order in which values are tried.
        costly: values that take long, and are only chosen where they add more pairs than any other.
    """

    def __init__(self, features, impossible, seed=0, costly=()):
        self.costly = costly
        self.values = [(name, value) for name, values in features.items() for value in values]
        self.bit = {value: 1 << i for i, value in enumerate(self.values)}
        self.of = {name: sum(self.bit[name, value] for value in values) for name, values in features.items()}
        self.draw = random.Random(seed)
        every = (1 << len(self.values)) - 1
        self.fits = {value: every & ~self.of[value[0]] | self.bit[value] for value in self.values}
        for a, b in impossible:
            self._part(a, b)
        while self._close():
            pass

    def _part(self, a, b):
        self.fits[a] &= ~self.bit[b]
        self.fits[b] &= ~self.bit[a]

    def _close(self):
        """Part values beside which some feature has no value left; whether there were any."""
        found = [pair for pair in self.pairs() if self._stuck(self.fits[pair[0]] & self.fits[pair[1]])]
        for a, b in found:
            self._part(a, b)
        return bool(found)

    def _stuck(self, fitting):
        return not all(fitting & values for values in self.of.values())

    def pairs(self):
        """All pairs that can appear."""
        together = itertools.combinations(self.values, 2)
        return [(a, b) for a, b in together if a[0] != b[0] and self.fits[a] & self.bit[b]]

    def choices(self):
        """As few as a greedy search finds."""
        left, found = self.pairs(), []
        self.draw.shuffle(left)
        wanted = dict.fromkeys(self.values, 0)
        for a, b in left:
            wanted[a] |= self.bit[b]
            wanted[b] |= self.bit[a]
        for a, b in left:
            if wanted[a] & self.bit[b]:
                choice = self.completed([a, b], wanted)
                together = sum(self.bit[value] for value in choice)
                for value in choice:
                    wanted[value] &= ~together
                found.append(dict(choice))
        return found

    def completed(self, choice, wanted=None):
        """A choice with the other features' values, each the one that adds most wanted pairs.

        Args:
            choice: some values.
            wanted: pairs that are still to appear, by their values; None for the first values that fit.
        """
        fitting, together = -1, 0
        for value in choice:
            fitting, together = fitting & self.fits[value], together | self.bit[value]
        missing = sorted(self.of.keys() - dict(choice), key=lambda name: (-self.of[name].bit_count(), name))
        for name in missing:
            able = [v for v in self.values if v[0] == name and self.bit[v] & fitting]
            able = [v for v in able if not self._stuck(fitting & self.fits[v] | together)]
            if wanted:
                self.draw.shuffle(able)
                able.sort(key=lambda v: (-(wanted[v] & together).bit_count(), v in self.costly))
            best = able[0]
            choice, fitting, together = (
                [*choice, best],
                fitting & self.fits[best],
                together | self.bit[best],
            )
        return choice
