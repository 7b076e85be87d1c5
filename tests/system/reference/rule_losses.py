"""Rules that change the clients' loss, from their papers' formulas."""

import copy
from fractions import Fraction

import torch

from tests.system.reference.losses import shifted
from tests.system.reference.network import Network


def trained_on(w, client, start, loss, passes=1):
    """Local training on loss(inputs, features, outputs, targets), each gradient of which takes so many passes."""
    network = w.network
    plain = network.loss
    before = client.work
    seen = {}
    with (
        network.module.register_forward_pre_hook(lambda _, given: seen.update(x=given[0])),
        network.module[-1].register_forward_pre_hook(lambda _, given: seen.update(z=given[0])),
    ):
        network.loss = lambda out, y: loss(seen["x"], seen["z"], out, y)
        trained = w.train(client, start)
    network.loss = plain
    client.work = before + passes * (client.work - before)
    return trained


def MOON(w, rule):
    x = w.down(w.x)
    plain = w.network.loss
    frozen = Network(copy.deepcopy(w.network.module).eval(), plain)

    def similarity(model, inputs, z):
        frozen.loaded.copy_(model)
        other = frozen.module[:-1](inputs).detach()
        return (torch.cosine_similarity(z, other) / rule.temperature).exp()

    def work(c):
        shared = w.whole(x, c.kept["own"])
        previous = w.whole(c.kept.get("previous", x), c.kept["own"])

        def loss(inputs, z, out, y):
            near = similarity(shared, inputs, z)
            return plain(out, y) - rule.mu * (near / (near + similarity(previous, inputs, z))).log()

        c.kept["previous"] = trained_on(w, c, x, loss, Fraction(5, 3))
        return [c.kept["previous"] - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def FedLC(w, rule):
    x = w.down(w.x)
    plain = w.network.loss

    def work(c):
        counts = torch.tensor([int((c.share.y == k).sum()) or 1e-8 for k in range(3)], dtype=torch.float64)
        has = (counts >= 1).double()
        calibrated = shifted(w.sim.loss, plain, -rule.tau / counts**0.25, has / has.sum())
        return [trained_on(w, c, x, lambda _, z, out, y: calibrated(out, y)) - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def HeteroFL(w, rule):
    """By label, with one width; tests/rules/test_narrow_clients.py has several."""
    x = w.down(w.x)
    plain = w.network.loss
    head = f"{len(w.network.module) - 1}."

    def by_row(factors):
        spread = torch.ones_like(x)
        for name, part in w.network.parts(spread).items():
            if name.startswith(head):
                part.view(3, -1).copy_(factors[:, None])
        return spread

    def work(c):
        has = torch.isin(torch.arange(3), c.share.y).double()
        change = trained_on(w, c, x, lambda _, z, out, y: plain(out * has, y)) - x
        return [change * by_row(has), has, x.new_ones(1)]

    answers = w.exchange(work)
    change, holders, everyone = (w.mean(answers, rule.weighting, part) for part in range(3))
    w.x = w.x + change * by_row(torch.where(holders > 0, everyone / holders, 0))


def FjORD(w, rule):
    """With one width, nothing is dropped."""
    x = w.down(w.x)
    w.x = w.x + w.mean(w.exchange(lambda c: [w.train(c, x) - x]), rule.weighting)
