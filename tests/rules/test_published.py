"""The methods of published.py against plain PyTorch loops, and their costs against counts by hand."""

from copy import deepcopy

import pytest
import torch
from torch.nn.functional import cross_entropy

from tests.rules.published import DENSE, METHODS, ROUNDS, SIZES, arrays, network

X, Y, X_TEST, Y_TEST = arrays()
DATA = list(zip(X.split(SIZES), Y.split(SIZES), strict=True))
N, EXAMPLES, LR = 5, 65, 0.2
T, S = 57, 12  # trained weights, running statistics
P = T + S
TOLERANCE = 1e-5  # float32 rounding reaches 3e-6 in FOLB


def flat(tensors):
    return torch.cat([tensor.detach().flatten() for tensor in tensors])


def tensors_of(net):
    return [*net.parameters(), net[1].running_mean, net[1].running_var]


def row(net):
    """Return the weights, followed by the running statistics."""
    return flat(tensors_of(net))


def rows(nets):
    return torch.stack([row(net) for net in nets])


def move(net, change):
    """Add T numbers to the weights, or P numbers to the weights and the running statistics."""
    for tensor in tensors_of(net):
        if len(change):
            tensor.data += change[: tensor.numel()].view_as(tensor)
            change = change[tensor.numel() :]
    return net


def built(values):
    net = network()
    move(net, -row(net))
    return move(net, values)


def copies(net):
    return [deepcopy(net) for _ in range(N)]


def gradient(net, x, y):
    return flat(torch.autograd.grad(cross_entropy(net.train()(x), y), list(net.parameters())))


def loss(net, x, y):
    return cross_entropy(net.eval()(x), y).item()


def epoch(i):
    return zip(DATA[i][0].split(4), DATA[i][1].split(4), strict=True)


def trained(net, batches, mu=0.0):
    """Return a copy after SGD with a proximal term."""
    own = deepcopy(net)
    for batch in batches:
        move(own, -LR * (gradient(own, *batch) + mu * (row(own) - row(net))[:T]))
    return own


def fed_lion():
    net, shared = network(), torch.zeros(T)
    for _ in range(ROUNDS):
        nets, momenta = copies(net), shared.repeat(N, 1)
        for i in range(N):
            for batch in epoch(i):
                grad = gradient(nets[i], *batch)
                move(nets[i], -0.02 * (0.7 * momenta[i] + 0.3 * grad).sign())
                momenta[i] = 0.9 * momenta[i] + 0.1 * grad
        net, shared = built(rows(nets).mean(0)), momenta.mean(0)
    return net


def cc_fedavg():
    net, last = network(), torch.zeros(N, P)
    for r in range(ROUNDS):
        for i, period in enumerate((1, 2, 3, 1, 2)):
            if r % period == 0:
                last[i] = row(trained(net, epoch(i))) - row(net)
            else:
                last[i, T:] = 0  # raysim's updates hold no statistics, so their change is not repeated
        move(net, last.mean(0))
    return net


def top_17(matrix):
    """Keep the 17 largest weights of each row, and all running statistics."""
    return matrix.scatter(1, matrix[:, :T].abs().argsort(1)[:, :-17], 0.0)


def beer():
    nets, eye = copies(network()), torch.eye(N)
    gossip = 0.5 * ((eye + eye.roll(1, 0) + eye.roll(-1, 0)) / 3 - eye)
    h, g = rows(nets), torch.zeros(N, T)
    v = old = torch.stack([gradient(nets[i], *DATA[i]) for i in range(N)])
    for _ in range(ROUNDS):
        for i in range(N):
            move(nets[i], gossip[i] @ h)
            move(nets[i], -LR * v[i])
        new = torch.stack([gradient(nets[i], *DATA[i]) for i in range(N)])
        v, old = v + gossip @ g + new - old, new
        h += top_17(rows(nets) - h)
        g += top_17(v - g)
    return built(rows(nets).mean(0))


def bridge():
    nets = copies(network())
    for _ in range(ROUNDS):
        old = rows(nets)
        for i in range(N):
            others = old[[j for j in range(N) if j != i and DENSE[i, j]]]
            screened = (old[i] + others.sum(0) - others.amax(0) - others.amin(0)) / (len(others) - 1)
            nets[i] = move(trained(nets[i], epoch(i)), screened - old[i])
    return built(rows(nets).mean(0))


def fed_pso():
    leader = network()
    nets, best, scores, v = copies(leader), copies(leader), [torch.inf] * N, torch.zeros(N, T)
    for _ in range(ROUNDS):
        for i in range(N):
            x = row(nets[i])
            v[i] = 0.3 * v[i] + 0.35 * (row(best[i]) - x)[:T] + 0.7 * (row(leader) - x)[:T]
            nets[i] = trained(move(nets[i], v[i]), epoch(i))
            score = loss(nets[i], *DATA[i])
            if score < scores[i]:
                best[i], scores[i] = deepcopy(nets[i]), score
        leader = best[scores.index(min(scores))]
    return leader


def ltfb():
    nets, copied = copies(network()), 0
    for r in range(ROUNDS):
        players = [trained(nets[i], epoch(i)) for i in range(N)]
        for i, own in enumerate(players):
            rival = players[(r - i) % N]
            nets[i] = rival if loss(rival, *DATA[i]) < loss(own, *DATA[i]) else own
            copied += nets[i] is not own
    assert copied, "No rival won, so the setting does not test the tournament."
    return built(rows(nets).mean(0))


def fed_fv():
    net = network()
    for _ in range(ROUNDS):
        ranked = sorted(DATA, key=lambda data: loss(net, *data))
        changes = rows(trained(net, [data] * 3) for data in ranked) - row(net)
        updates = changes[:, :T]
        total = updates[-1].clone()
        for i, own in enumerate(updates[:-1]):
            for j, other in enumerate(updates):
                if j != i and own @ other < 0:
                    own = own - (own @ other) / (other @ other) * other
            total += own
        move(net, torch.cat([total / total.norm() * updates.mean(0).norm(), changes[:, T:].mean(0)]))
    return net


def folb():
    net = network()
    for _ in range(ROUNDS):
        # On copies, since raysim takes the statistics from the local steps alone.
        grads = torch.stack([gradient(deepcopy(net), *data) for data in DATA])
        products = grads @ grads.mean(0)
        changes = rows(trained(net, epoch(i), mu=0.5) for i in range(N)) - row(net)
        move(net, torch.cat([products @ changes[:, :T] / products.abs().sum(), changes[:, T:].mean(0)]))
    return net


LOOPS = {
    "FedLion": fed_lion,
    "CC-FedAvg": cc_fedavg,
    "BEER": beer,
    "BRIDGE": bridge,
    "FedPSO": fed_pso,
    "LTFB": ltfb,
    "FedFV": fed_fv,
    "FOLB": folb,
}

ROW = 32 * P
SPARSE = 17 * (32 + 6) + 32 * S  # the tracker also pays for statistics, although they are zeros
VISITS = ROUNDS * N
PASSES = ROUNDS * EXAMPLES
# Bits up, bits down and examples. The graphs of BEER, BRIDGE and LTFB have 10, 16 and 4 directed edges.
COSTS = {
    "FedLion": (VISITS * (ROW + 32 * T), VISITS * (ROW + 32 * T), PASSES),
    "CC-FedAvg": (VISITS * ROW, VISITS * ROW, 4 * (7 + 15) + 2 * (11 + 12 + 20)),
    "BEER": (ROUNDS * 10 * 2 * SPARSE, ROUNDS * 10 * 2 * SPARSE + N * ROW, PASSES + EXAMPLES),
    "BRIDGE": (ROUNDS * 16 * ROW, (ROUNDS * 16 + N) * ROW, PASSES),
    "FedPSO": (VISITS * 32 + ROUNDS * ROW, VISITS * ROW, 2 * PASSES),
    "LTFB": (ROUNDS * 4 * ROW, (ROUNDS * 4 + N) * ROW, 2 * PASSES),  # two losses in one exchange count once
    "FedFV": (VISITS * (ROW + 32), VISITS * ROW, (3 + 1) * PASSES),
    "FOLB": (VISITS * (2 * ROW + 32), VISITS * 2 * ROW, 2 * PASSES),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", METHODS)
def test_the_model_is_that_of_the_plain_loop_and_the_costs_are_those_counted_by_hand(name):
    result, expected, net = (
        METHODS[name]().replaced({"execution.block": 2}).run(None),
        LOOPS[name](),
        network(),
    )
    net.load_state_dict(result.weights(client="server"), strict=False)
    torch.testing.assert_close(row(net), row(expected), rtol=0, atol=TOLERANCE)
    assert result.metrics["loss"].iloc[-1] == pytest.approx(loss(expected, X_TEST, Y_TEST), abs=TOLERANCE)
    assert tuple(result.totals[column] for column in ("bits_up", "bits_down", "examples_seen")) == COSTS[name]
