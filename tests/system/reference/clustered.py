"""Rounds of IFCA, CFL, FedAMP and Per-FedAvg; ``w`` is the simulator, as in ``rules.py``."""

import itertools

import torch

from raysim._coordinator.preparation.initial_models import initial_models
from raysim._coordinator.prepare import prepare


def _averaged(w, models, clusters, answers):
    w.state["models"] = [
        x + w.mean({c: answers[c] for c in members}, w.rule.weighting)
        for x, members in zip(models, clusters, strict=True)
    ]
    w.x = w.state["models"][clusters.index(max(clusters, key=len))].clone()


def _best(w, c, models):
    losses = [w.full_loss(c, x) for x in models]
    return losses.index(min(losses))


def IFCA(w, rule):
    models = w.state.get("models") or list(initial_models(prepare(w.sim), rule.clusters).double())
    received = [w.down(x, f"model {k}") for k, x in enumerate(models)]

    def work(c):
        k = _best(w, c, received)
        return [w.train(c, received[k]) - received[k], torch.tensor([k])]

    answers = w.exchange(work, rows=True)
    _averaged(w, models, [[c for c in answers if answers[c][1] == k] for k in range(len(models))], answers)


def _halves(deltas):
    """By complete linkage; the smaller or tighter one first."""

    def farthest(pair):
        return max(1 - torch.cosine_similarity(deltas[a], deltas[b], 0) for a, b in itertools.product(*pair))

    parts = [[c] for c in deltas]
    while len(parts) > 2:
        a, b = min(itertools.combinations(parts, 2), key=farthest)
        parts.remove(b)
        a += b
    return sorted(parts, key=lambda part: (len(part), farthest((part, part))))


def CFL(w, rule):
    models = w.state.setdefault("models", [w.x])
    clusters = w.state.setdefault("clusters", [w.clients])
    w.hand_out(len(w.x))
    answers = w.exchange(lambda c: [w.train(c, own_model(w, c)) - own_model(w, c)], rows=True)
    for k, members in enumerate(list(clusters)):
        deltas = {c: answers[c][0][w.moved] for c in members}
        mean = w.mean({c: [delta] for c, delta in deltas.items()}, rule.weighting)
        cancel = mean.norm() < rule.eps1 and max(map(torch.norm, deltas.values())) > rule.eps2
        if cancel and len(members) > 2 and w.round >= rule.warmup:
            leaving, clusters[k] = _halves(deltas)
            clusters.append(leaving)
            models.append(models[k])
    _averaged(w, models, clusters, answers)


def FedAMP(w, rule):
    known = w.state.setdefault("known", {})
    w.hand_out(len(w.x))

    def work(c):
        models = dict.fromkeys(w.cohort, w.x) | known
        gaps = [x - models[c] for x in models.values()]
        u = models[c] + sum((-g[w.moved].square().sum() / rule.sigma).exp() * g for g in gaps) / len(gaps)
        c.kept["model"] = w.train(c, c.kept.get("model", u), lambda y, g: g + rule.mu * (y - u))
        return [c.kept["model"]]

    known.update({c: sent[0] for c, sent in w.exchange(work, rows=True).items()})
    w.x = sum(known.values()) / len(known)


def PerFedAvg(w, rule):
    x = w.down(w.x)

    def work(c):
        mine = x
        steps = w.new_steps()
        for k in range(w.steps(c)):
            w.again = 0 if w.sim.local.privacy else 256  # another order of the examples
            adapted = mine - rule.alpha * w.gradient(c, mine, k)[1]
            w.again = 0
            _, grad, seen = w.gradient(c, adapted, k)
            mine = w.stepped(steps, mine, grad, seen, c, k)
        return [mine - x]

    w.x = w.x + w.mean(w.exchange(work), rule.weighting)


def own_model(w, c):
    """The model that a client is measured with."""
    if type(w.rule).__name__ == "PerFedAvg":
        w.private.number = 0
        return w.x - w.rule.alpha * w.gradient(c, w.x, 0)[1]
    if "clusters" in w.state:
        return w.state["models"][[c in members for members in w.state["clusters"]].index(True)]
    if "models" in w.state:
        return w.state["models"][_best(w, c, w.state["models"])]
    return c.kept.get("model", w.x)


ROUNDS = {round.__name__: round for round in (IFCA, CFL, FedAMP, PerFedAvg)}
