"""Bulyan, from section 4 of El Mhamdi, Guerraoui and Rouault, 2018."""

import statistics

import torch


def bulyan(rows, f):
    """Krum chooses n - 2 f rows in turn; of these, the n - 4 f values nearest to each median are averaged."""
    everyone = list(range(len(rows)))

    def score(i, among):
        squares = sorted(((rows[i] - rows[j]) ** 2).sum().item() for j in among if j != i)
        return sum(squares[: max(1, len(among) - f - 2)])

    left, chosen = list(everyone), []
    while len(chosen) < len(rows) - 2 * f:
        chosen.append(min(left, key=lambda i: (score(i, left), score(i, everyone))))
        left.remove(chosen[-1])
    means = []
    for values in rows[chosen].T.tolist():
        median = statistics.median(values)
        nearest = sorted((abs(value - median), value) for value in values)[: len(chosen) - 2 * f]
        means.append(statistics.fmean(value for _, value in nearest))
    return torch.tensor(means, dtype=rows.dtype)
