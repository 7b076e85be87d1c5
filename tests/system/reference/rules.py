"""Rounds of the rules that wait, each from its paper's formula: ``w`` is the simulator, ``rule`` has the fields.

Running statistics are no parameters: they are averaged as clients leave them, with no step size, momentum or norm.
"""

import torch

import raysim as rs
from tests.system.reference.bulyan import bulyan
from tests.system.reference.distillation import FedDF, FedGen, FedMD  # noqa: F401
from tests.system.reference.recipe import step_size
from tests.system.reference.rule_losses import MOON, FedLC, FjORD, HeteroFL  # noqa: F401 (found by name)
from tests.system.reference.tiles import cosines
from tests.system.reference.transforms import compressed

OWN_MODELS = (
    "Ditto",
    "APFL",
    "FedProto",
    "FedRoD",
    "PFedMe",
    "LocalOnly",
    "FedMD",
    "EASGD",
    "Gossip",
    "Leader",
    "GradientTracking",
    "ExactDiffusion",
    "ChocoSGD",
    "NoLoCo",
    "StreamingDiLoCo",
)
"""Rules under which clients use models of their own."""


def _update(w, start, adjust=None):
    """A client function: what training from ``start`` changed."""
    return lambda c: [w.train(c, start, adjust) - start]


def _near(strength, centre):
    """The gradient with that of a proximal term."""
    return lambda y, g: g + strength * (y - centre)


# ---- one shared model ----------------------------------------------------------------------------------------


def Averaging(w, rule):
    change = w.mean(w.exchange(_update(w, w.down(w.x))), rule.weighting)
    if limit := getattr(rule, "clip_norm", None):
        change = torch.where(w.moved, change * min(1, limit / (change[w.moved].norm() + 1e-6)), change)
    w.server_step(rule.server, change)


def FedProx(w, rule):
    x = w.down(w.x)
    answers = w.exchange(_update(w, x, _near(rule.mu, x)))
    w.server_step(rule.server, w.mean(answers, rule.weighting))


def _weight_of_gradients(w, c, mu=0.0):
    """FedNova's a_i, which is the number of steps for plain SGD."""
    local, a, counter = w.sim.local.optimizer, 0.0, 0.0
    for k in range(w.steps(c)):
        share = step_size(w, local.lr, k, w.steps(c)) / w.lr
        gradient = 1 - w.lr * mu * a
        counter = local.momentum * counter + gradient
        a += share * (gradient + local.momentum * counter if local.nesterov else counter)
    return a


def _fresh_scaffold(w, rule):
    x, own, mean = _gradients(w, "uniform")
    answers = w.exchange(lambda c: [w.train(c, x, lambda y, g: g - own[c] + mean) - x])
    change = w.mean(answers, "uniform")
    w.x = w.x + torch.where(w.moved, rule.server_lr * change, change)


def Scaffold(w, rule):
    if rule.option == "fresh":
        _fresh_scaffold(w, rule)
        return
    control = w.state.get("control", torch.zeros_like(w.x))
    x, mean = w.down(w.x), w.down(control, "control")
    own = lambda c: c.kept.get("control", torch.zeros_like(x))

    def work(c):
        change = w.train(c, x, lambda y, g: g - own(c) + mean) - x
        if rule.option == "I":
            return [change, w.full_gradient(c, x) - own(c)]
        return [change, (-mean - change / (_weight_of_gradients(w, c) * w.lr)) * w.moved]

    def delivered(c, sent):
        c.kept["control"] = own(c) + sent[1]

    answers = w.exchange(work, delivered)
    w.state["control"] = control + len(answers) / len(w.clients) * w.mean(answers, "uniform", 1)
    change = w.mean(answers, "uniform")
    w.x = w.x + torch.where(w.moved, rule.server_lr * change, change)


def Scaffnew(w, rule):
    """The paper's h_i, each with the same number added, so that the server needs their mean alone."""
    x, p, always = w.down(w.x), 1 / w.sim.local.steps, len(w.cohort) == len(w.clients)
    always &= isinstance(
        w.sim.selection, rs.selection.Uniform
    )  # another may leave clients out of the next round
    mean = w.state.get("control", torch.zeros_like(x))
    if (w.clock and (w.sim.waiting or w.sim.devices.loses)) or w.sim.downlink or not always:
        mean = w.down(mean, "control")
    own = lambda c: c.kept.get("control", torch.zeros_like(x))

    def delivered(c, sent):
        c.kept["control"] = own(c) - p / w.lr * sent[0] * w.moved

    answers = w.exchange(lambda c: [w.train(c, x, lambda y, g: g - own(c) + mean) - x], delivered)
    change, share = w.mean(answers, "uniform"), len(answers) / len(w.clients)  # a ring may round the mean
    w.state["control"] = w.state.get("control", 0) - share * p / w.lr * change * w.moved
    w.x = w.x + change


def FedExP(w, rule):
    latest = w.state.get("latest", w.x)
    answers = w.exchange(_update(w, w.down(latest)))
    weights, change = w.weights(answers, rule.weighting), w.mean(answers, rule.weighting)
    square = lambda row: (row * w.moved).square().sum().item()
    spread = sum(weights[c] * square(sent[0]) for c, sent in answers.items())
    step = max(1, spread / (2 * (square(change) + rule.eps)))
    now = torch.where(w.moved, latest + step * change, w.x + change)
    w.x = torch.where(w.moved, (latest + now) / 2, now) if rule.average else now
    w.state["latest"] = now


def FedNova(w, rule):
    x = w.down(w.x)

    def work(c):
        a = _weight_of_gradients(w, c, rule.mu)
        change = w.train(c, x, _near(rule.mu, x)) - x
        return [torch.where(w.moved, change / a, change), x.new_tensor([w.steps(c) if rule.mu else a])]

    answers = w.exchange(work)
    mean, tau = w.mean(answers, rule.weighting), w.mean(answers, rule.weighting, 1)
    w.server_step(rule.server, torch.where(w.moved, tau * mean, mean))


def QFedAvg(w, rule):
    x, q, lipschitz = w.down(w.x), rule.q, rule.lipschitz or 1 / w.lr

    def work(c):
        loss, change = w.full_loss(c, x), w.train(c, x) - x
        square = (change * w.moved).square().sum()
        return [
            torch.where(w.moved, loss**q * change, change),
            (q * loss ** (q - 1) * lipschitz * square + loss**q).view(1),
        ]

    answers = w.exchange(work)
    mean = w.mean(answers, rule.weighting)
    w.x = w.x + torch.where(w.moved, mean / w.mean(answers, rule.weighting, 1), mean)


def FedDyn(w, rule):
    begin, size = w.state.get("start", w.x), sum(c.size for c in w.clients) / len(w.clients)
    start = w.down(begin)
    own = lambda c: c.kept.get("dual", torch.zeros_like(start))

    def work(c):
        alpha = rule.alpha * size / c.size if rule.weighting == "examples" else rule.alpha
        return [w.train(c, start, lambda y, g: g + alpha * (own(c) + y - start)) - start]

    def delivered(c, sent):
        c.kept["dual"] = own(c) + sent[0] * w.moved

    answers = w.exchange(work, delivered)
    # A ring all-reduce may round this mean, so the server cannot use the exact mean of the duals.
    change = w.mean(answers, "uniform")
    w.state["dual"] = w.state.get("dual", 0) + change * w.moved * len(answers) / len(w.clients)
    w.x = begin + change
    w.state["start"] = w.x + w.state["dual"]


def AgnosticFL(w, rule):
    latest = w.state.get("latest", w.x)
    x, number = w.down(latest), len(w.clients)
    weight = w.state.setdefault("weight", torch.full((number,), 1 / number, dtype=x.dtype))
    losses = w.exchange(lambda c: [x.new_tensor([w.full_loss(c, x)])], rows=True)
    answers = w.exchange(_update(w, x))
    more = number / len(answers)
    used = {c: more * weight[c.number] for c in answers}
    total = max(1, sum(used.values()))
    step = sum(used[c] / total * a[0] for c, a in answers.items())
    w.x = latest
    w.server_step(rule.server, torch.where(w.moved, step, step * total / (sum(used.values()) or 1)))
    if rule.average and w.moved.all():
        w.state["latest"], w.state["iterates"] = w.x, [*w.state.get("iterates", ()), w.x]
        w.x = torch.stack(w.state["iterates"]).mean(0)
    for c, (loss,) in losses.items():
        weight[c.number] += rule.lr * more * loss[0]
    low, high = weight.min() - 1, weight.max()
    for _ in range(
        100
    ):  # the nearest point of the simplex is max(0, weight - level), for the level that sums to 1
        level = (low + high) / 2
        low, high = (level, high) if (weight - level).clamp(min=0).sum() > 1 else (low, level)
    w.state["weight"] = (weight - level).clamp(min=0)


def SlowMo(w, rule):
    change = w.mean(w.exchange(_update(w, w.down(w.x))), rule.weighting)
    u = rule.beta * w.state.get("slow", 0) - change / w.lr
    w.state["slow"] = u
    w.x = w.x + torch.where(w.moved, -rule.alpha * w.lr * u, change)


def DiLoCo(w, rule):
    outer = rs.optimizers.SGD(lr=rule.lr, momentum=rule.momentum, nesterov=True)
    w.server_step(outer, w.mean(w.exchange(_update(w, w.down(w.x))), "uniform"))


def Downpour(w, rule):
    answers = w.exchange(_update(w, w.down(w.x)))
    w.x = w.x + w.mean(answers, "uniform") * torch.where(w.moved, len(answers), 1)


def MimeLite(w, rule):
    mean, beta = w.state.get("mean", torch.zeros_like(w.x)), rule.momentum
    x, m = w.down(w.x), w.down(mean, "mean")

    def work(c):
        change = w.train(c, x, lambda y, g: g + beta / (1 - beta) * m, share=1 - beta) - x
        return [change, w.full_gradient(c, x)]

    answers = w.exchange(work)
    change = w.mean(answers, rule.weighting)
    w.x = w.x + torch.where(w.moved, rule.lr * change, change)
    w.state["mean"] = (1 - beta) * w.mean(answers, rule.weighting, 1) + beta * mean


def Robust(w, rule):
    answers = w.exchange(_update(w, w.down(w.x)), rows=True)
    rows = torch.stack([sent[0] for sent in answers.values()])
    if type(rule.aggregator).__name__ == "Bulyan":  # running statistics by themselves
        parts = [rows[:, which] for which in (w.moved, ~w.moved) if which.any()]
        w.server_step(rule.server, torch.cat([bulyan(part, rule.aggregator.byzantine) for part in parts]))
        return
    rows = rows.sort(0).values
    middle = (len(rows) - 1) / 2  # of the median; of an even number the mean of both
    w.server_step(rule.server, (rows[int(middle)] + rows[int(middle + 0.5)]) / 2)


# ---- gradients that are aligned ------------------------------------------------------------------------------


def _gradients(w, weighting):
    """Each client's full gradient at the server's model, and their mean."""
    x, own = w.down(w.x), {}

    def work(c):
        own[c] = w.full_gradient(c, x)
        return [own[c]]

    return x, own, w.down(w.mean(w.exchange(work), weighting), "gradient")


def FedGA(w, rule):
    x, own, mean = _gradients(w, rule.weighting)

    def work(c):
        start = x + (w.lr * (w.steps(c) - 1) / 2 if rule.beta == "neutral" else rule.beta) * (own[c] - mean)
        return [w.train(c, start) - start]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def GradAlign(w, rule):
    x, own, mean = _gradients(w, rule.weighting)
    answers = w.exchange(lambda c: [w.full_gradient(c, x + rule.beta * (own[c] - mean))])
    w.server_step(rule.server, -w.lr * w.mean(answers, rule.weighting))


def SequentialGradAlign(w, rule):
    x, _, mean = _gradients(w, rule.weighting)

    def work(c):
        y, losses = x, []
        steps = (c.kept.get("optimizer") if w.sim.local.keep_state else None) or w.new_steps()
        for k in range(w.steps(c)):
            loss, grad, seen = w.gradient(c, y, k)
            _, aligned, _ = w.gradient(c, y + rule.beta * (grad - mean) * w.moved, k)
            y, losses = w.stepped(steps, y, aligned, seen, c, k), [*losses, loss]
        c.train_loss = sum(losses) / len(losses)
        c.kept["optimizer"] = steps
        return [y - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def MajorityVote(w, rule):
    x = w.x
    w.tell(32 * len(x) if w.round == 0 else 2 * len(x))  # later the last answer alone: -1, 0 or 1
    answers = w.exchange(lambda c: [w.step_gradient(c, x)], last=rule.vote)
    w.x = x - rule.lr * torch.sign(sum(sent[0] for sent in answers.values()))


def _over_senders(rows):
    rows = torch.stack(list(rows))
    return rows.sum(0) / (rows != 0).sum(0).clamp(min=1)


def SparseLoCo(w, rule):
    answers = w.exchange(_update(w, w.down(w.x)), last=rs.compressors.Feedback(rule.compressor, rule.decay))
    mean = w.mean(answers, "uniform")
    step = _over_senders(sent[0] for sent in answers.values()) if rule.mean == "senders" else mean
    w.x = w.x + torch.where(w.moved, rule.lr * step, mean)


def DeMo(w, rule):
    """Each worker's momentum is a vector of parameters, from which it subtracts what its coefficients stand for."""
    x, shapes, side = w.down(w.x), w.trained_shapes, rule.compressor.tile

    def work(c):
        c.train_loss, grad, seen = w.gradient(c, x, 0)
        return [torch.cat([-w.lr * grad[w.moved], seen - x[~w.moved]])]

    def coefficients(step, memory):
        momentum = rule.decay * memory.get("momentum", 0) + step
        sent, bits = compressed(rule.compressor.compressor, cosines(momentum, shapes, side), shapes, {})
        memory["momentum"] = momentum - cosines(sent, shapes, side, back=True)
        return sent, bits

    answers = w.exchange(work, last=coefficients)
    mean = _over_senders(sent[0][w.moved] for sent in answers.values())
    step = cosines(mean, shapes, side, back=True).sign()
    weights = (1 - w.lr * rule.weight_decay) * w.x[w.moved] + w.lr * step
    w.x = torch.cat([weights, (w.x + w.mean(answers, "uniform"))[~w.moved]])


def Sharpness(w, rule):
    x = w.down(w.x)

    def work(c):
        _, grad, seen = w.gradient(c, x, 0)
        _, sharp, _ = w.gradient(c, x + rule.rho * grad, 0)
        return [torch.cat([-w.lr * sharp[w.moved], seen - x[~w.moved]])]

    w.x = w.x + w.mean(w.exchange(work))


# ---- a model for each client beside the server's --------------------------------------------------------------


def Ditto(w, rule):
    x = w.down(w.x)

    def work(c):
        kept = c.kept.get("optimizer")
        own = w.train(c, c.kept.get("model", x), _near(rule.lam, x))
        c.kept |= {"model": own, "optimizer": kept}
        return [w.train(c, x) - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def APFL(w, rule):
    x, alpha = w.down(w.x), rule.alpha

    def work(c):
        shared, own = x, c.kept.get("model", x)
        steps = [w.new_steps(), w.new_steps()]
        for k in range(w.steps(c)):
            _, by_shared, seen = w.gradient(c, shared, k)
            _, by_mixed, seen_mixed = w.gradient(c, alpha * own + (1 - alpha) * shared, k)
            shared = w.stepped(steps[0], shared, by_shared, seen, c, k)
            own = w.stepped(steps[1], own, alpha * by_mixed, seen_mixed, c, k)
        c.kept["model"] = own
        return [shared - x]

    w.server_step(rule.server, w.mean(w.exchange(work), rule.weighting))


def PFedMe(w, rule):
    x = w.down(w.x)

    def work(c):
        mine = theta = x
        steps = w.new_steps()
        for k in range(w.steps(c)):
            for _ in range(rule.inner_steps):
                _, grad, seen = w.gradient(c, theta, k, _near(rule.lam, mine))
                theta = w.stepped(steps, theta, grad, seen, c, k)
            mine = torch.where(w.moved, mine - rule.lr * rule.lam * (mine - theta), theta)
        c.kept["model"] = theta
        return [mine - x]

    change = w.mean(w.exchange(work), rule.weighting)
    w.x = w.x + torch.where(w.moved, rule.beta * change, change)


def own_model(w, c):
    """The shared layers of the model that a client uses itself."""
    if isinstance(w.rule, rs.rules.APFL):
        return w.rule.alpha * c.kept.get("model", w.x) + (1 - w.rule.alpha) * w.x
    if isinstance(w.rule, rs.rules.FedRoD):
        return w.x + c.kept.get("head", 0)
    if isinstance(w.rule, rs.rules.FedProto):
        return c.kept.get("model", w.state.get("start", w.x))
    return c.kept.get("model", w.x)


# ---- clients with models of their own alone -------------------------------------------------------------------


def _begin(w):
    """All clients get the first model, and go on from their own."""
    if w.round == 0:
        first = w.down(w.x)
        w.private.exchange += 1
        for c in w.clients:
            c.kept["model"] = first


def _look(w):
    """The server's model, which nobody sends anything for: the mean of all clients'."""
    w.x = sum(c.kept["model"] for c in w.clients) / len(w.clients)


def _train_own(c, w):
    before, c.kept["model"] = c.kept["model"], w.train(c, c.kept["model"])
    return c.kept["model"] - before


def LocalOnly(w, rule):
    w.received = 0
    for c in w.clients:
        c.kept.setdefault("model", w.x)
    w.alone(lambda c: _train_own(c, w))
    _look(w)


def EASGD(w, rule):
    z, beta = w.down(w.x), rule.beta

    def work(c):
        alpha = (
            beta / len(w.cohort) if rule.alpha is None else rule.alpha
        )  # of those alone who are waited for
        y = w.train(c, c.kept.get("model", z))
        c.kept["model"] = y - alpha * (y - z)
        return [y - z]

    w.x = w.x + beta * w.mean(w.exchange(work), "uniform")


def _mixed(w, *names, bits=None, share=1):
    """Each client's mean over itself and both its neighbours on the ring, in place of rows that it keeps."""
    n, names = len(w.clients), names or ("model",)
    neighbours = {c: [w.clients[c.number - 1], w.clients[(c.number + 1) % n]] for c in w.clients}
    w.talk(neighbours, 32 * len(w.x) * len(names) if bits is None else bits)
    for name in names:
        rows = {c: c.kept[name] for c in w.clients}
        for c, others in neighbours.items():
            mean = sum(rows[other] for other in (c, *others)) / 3
            c.kept[name] = (1 - share) * rows[c] + share * mean


def Gossip(w, rule):
    _begin(w)
    changes = w.alone(lambda c: _train_own(c, w))
    if rule.period and (w.round < rule.warmup or (w.round + 1 - rule.warmup) % rule.period == 0):
        mean = w.down(w.mean(w.exchange(lambda c: [c.kept["model"]]), "uniform"))
        w.alone(lambda c: c.kept.update(model=mean))
    elif rule.topology is None:
        pass
    elif rule.order == "adapt-then-combine":
        _mixed(w)
    else:
        for c, change in changes.items():
            c.kept["model"] = c.kept["model"] - change
        _mixed(w)
        for c, change in changes.items():
            c.kept["model"] = c.kept["model"] + change
    _look(w)


def Leader(w, rule):
    _begin(w)

    def work(c):
        _train_own(c, w)
        return [
            w.x.new_tensor([c.train_loss if rule.score == "running" else w.full_loss(c, c.kept["model"])])
        ]

    scores = w.exchange(work, rows=True)
    first = min(scores, key=lambda c: scores[c][0].item())
    model = w.fetch(first)
    if w.clock and rule.global_link:
        w.clock.relay(32 * len(model), rule.global_link)
    leader = w.down(model)
    w.alone(lambda c: c.kept.update(model=c.kept["model"] - rule.pull * (c.kept["model"] - leader)))
    _look(w)


def GradientTracking(w, rule):
    _begin(w)

    def work(c):
        c.train_loss, grad, seen = w.gradient(c, c.kept["model"], 0)
        c.kept["tracker"] = c.kept.get("tracker", 0) + grad - c.kept.get("gradient", 0)
        c.kept["gradient"] = grad
        after = c.kept["model"] - w.lr * c.kept["tracker"]
        c.kept["model"] = torch.cat([after[w.moved], seen])

    w.alone(work)
    _mixed(w, "model", "tracker")
    _look(w)


def ExactDiffusion(w, rule):
    _begin(w)

    def work(c):
        x = c.kept["model"]
        adapted = w.train(c, x)
        c.kept["model"] = adapted + x - c.kept.get("adapted", x)
        c.kept["adapted"] = adapted

    w.alone(work)
    _mixed(w, share=0.5)
    _look(w)


def ChocoSGD(w, rule):
    _begin(w)
    bits = set()

    def work(c):
        known, near = (c.kept.get(name, torch.zeros_like(w.x)) for name in ("known", "near"))
        x = w.train(c, c.kept["model"])
        x = x + rule.consensus * (near - known)
        sent, number = compressed(rule.compressor, (x - known)[w.moved], w.trained_shapes, {})
        sent = torch.cat([sent, (x - known)[~w.moved]])
        bits.add(number + 32 * int((~w.moved).sum()))
        c.kept |= {"model": x, "known": known + sent, "near": near, "sent": sent}

    w.alone(work)
    _mixed(w, "sent", bits=bits.pop())
    for c in w.clients:
        c.kept["near"] = c.kept["near"] + c.kept["sent"]
    _look(w)
