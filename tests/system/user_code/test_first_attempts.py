"""Twenty programs as a PyTorch user writes them before reading the manual, each against a plain loop.

Where raysim refuses one, the test goes on with the cure that the message names.
"""

import copy
from functools import partial

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, Dataset, Subset, TensorDataset, WeightedRandomSampler

import raysim as rs

ROUNDS, STEPS = 3, 4
SIZES = (14, 22, 17)  # two clients and the test set

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*[Cc]lients train (one after the other|in a loop)"  # these are only about speed
)


@pytest.fixture(autouse=True)
def seeded():
    with torch.random.fork_rng():
        torch.manual_seed(0)
        yield


def datasets(*tensors):
    """Two clients' datasets and a test set."""
    *clients, test = (TensorDataset(*parts) for parts in zip(*(t.split(SIZES) for t in tensors), strict=True))
    return clients, test


def blobs(features=6, classes=3):
    x = torch.randn(sum(SIZES), features)
    return x, (x @ torch.randn(features, classes)).argmax(1)


def mlp(outputs=3):
    return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, outputs))


def sgd(parameters):
    return torch.optim.SGD(parameters, lr=0.2, momentum=0.5, weight_decay=0.01)


def whole(data):
    return next(iter(data if isinstance(data, DataLoader) else DataLoader(data, len(data))))


def plain_steps(loss, optimizer=sgd, after=lambda model: None):
    """The usual loop, on full batches."""

    def train(model, data):
        stepper = optimizer(model.parameters())
        for _ in range(STEPS):
            x, y = whole(data)
            stepper.zero_grad()
            loss(model(x), y).backward()
            after(model)
            stepper.step()

    return train


def fedavg(model, clients, train, rounds=ROUNDS, sizes=None):
    """Trains `model` itself, so that its hooks stay."""
    sizes = sizes or [len(data.dataset if isinstance(data, DataLoader) else data) for data in clients]
    for _ in range(rounds):
        start, ends = copy.deepcopy(model.state_dict()), []
        for data in clients:
            model.load_state_dict(start)
            train(model.train(), data)
            ends.append(copy.deepcopy(model.state_dict()))
        mean = {
            key: sum(n * end[key] for n, end in zip(sizes, ends, strict=True)) / sum(sizes) for key in start
        }
        model.load_state_dict(mean)
    return model.eval()


def simulate(model, clients, test, local=None, rounds=ROUNDS, data=rs.data.TorchDataset, **settings):
    local = local or rs.Local(optimizer=sgd, steps=STEPS)
    return rs.Simulation(data=data(clients, test), model=model, local=local, rounds=rounds, **settings).run()


def own_functions(loss):
    """The usual loop and test, as the settings of a simulation."""

    def train(model, loader):
        plain_steps(loss)(model, loader)

    def test(model, loader):
        x, y = whole(loader)
        return loss(model(x), y).item()

    return {"local": rs.Local(train=train), "evaluation": rs.Evaluation(function=test)}


def assert_same(result, plain, **figures):
    torch.testing.assert_close(result.model().state_dict(), plain.state_dict(), atol=2e-5, rtol=1e-4)
    for name, figure in figures.items():
        assert result.metrics[name].iloc[-1] == pytest.approx(
            float(torch.as_tensor(figure).detach()), rel=1e-4
        ), name


@pytest.mark.slow
def test_tied_weights_and_padding():
    class Tied(nn.Module):
        def __init__(self):
            super().__init__()
            self.embed, self.rnn = nn.Embedding(9, 6, padding_idx=0), nn.GRU(6, 6, batch_first=True)
            self.head = nn.Linear(6, 9, bias=False)
            self.head.weight = self.embed.weight

        def forward(self, tokens):
            return self.head(self.rnn(self.embed(tokens))[0])

    def loss(logits, targets):
        return F.cross_entropy(logits.view(-1, 9), targets.view(-1), ignore_index=0)

    text = torch.randint(1, 9, (sum(SIZES), 7)) * (torch.arange(7) < torch.randint(2, 8, (sum(SIZES), 1)))
    clients, test = datasets(text[:, :-1], text[:, 1:])
    model = Tied()
    with pytest.raises(rs.ConfigError, match="give that the label -100, and leave the loss out"):
        simulate(model, clients, test, loss=loss)
    result = simulate(model, *datasets(text[:, :-1], text[:, 1:].where(text[:, 1:] > 0, -100)))
    tokens = [int(whole(data)[1].count_nonzero()) for data in clients]  # the examples of a language model
    plain, (x, y) = fedavg(model, clients, plain_steps(loss), sizes=tokens), whole(test)
    counted = y != 0
    assert_same(
        result, plain, loss=loss(plain(x), y), accuracy=(plain(x).argmax(-1) == y)[counted].float().mean()
    )


def test_spectral_norm_and_one_logit():
    norm = nn.utils.parametrizations.spectral_norm
    model = nn.Sequential(norm(nn.Linear(6, 8)), nn.LeakyReLU(0.2), norm(nn.Linear(8, 1)))
    x, y = blobs(classes=2)
    clients, test = datasets(x, y.float())
    result = simulate(model, clients, test, loss=nn.BCEWithLogitsLoss())

    def loss(logits, y):
        return F.binary_cross_entropy_with_logits(logits.squeeze(1), y)

    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    assert_same(result, plain, loss=loss(plain(x), y), accuracy=((plain(x)[:, 0] > 0) == y).float().mean())


def test_moving_average_and_step_counter_in_buffers():
    class Centred(nn.Module):
        def __init__(self):
            super().__init__()
            self.net = mlp()
            self.register_buffer("centre", torch.zeros(3))
            self.register_buffer("seen", torch.tensor(0))

        def forward(self, x):
            logits = self.net(x)
            if self.training:
                self.centre = 0.9 * self.centre + 0.1 * logits.detach().mean(0)
                self.seen += 1
            return (logits - self.centre) * (1 + 0.1 * self.seen)

    model, (clients, test) = Centred(), datasets(*blobs())
    result = simulate(model, clients, test)
    plain, (x, y) = fedavg(model, clients, plain_steps(F.cross_entropy)), whole(test)
    assert_same(result, plain, loss=F.cross_entropy(plain(x), y))


def test_parameter_groups_without_decay():
    def adamw(parameters):
        parameters = list(parameters)
        matrices, others = [p for p in parameters if p.ndim > 1], [p for p in parameters if p.ndim <= 1]
        groups = [
            {"params": matrices, "weight_decay": 0.5},
            {"params": others, "weight_decay": 0.0, "lr": 0.05},
        ]
        return torch.optim.AdamW(groups, lr=0.01, betas=(0.9, 0.95))

    model = nn.Sequential(nn.Linear(6, 8), nn.LayerNorm(8), nn.GELU(), nn.Linear(8, 3))
    clients, test = datasets(*blobs())
    result = simulate(model, clients, test, rs.Local(optimizer=adamw, steps=STEPS))
    assert_same(result, fedavg(model, clients, plain_steps(F.cross_entropy, adamw)))


def test_frozen_backbone_and_label_smoothing():
    class FineTuned(nn.Module):
        def __init__(self):
            super().__init__()
            self.backbone = nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.ReLU()).requires_grad_(False)
            self.head, self.old_head = nn.Linear(8, 3), nn.Linear(8, 10)

        def forward(self, x):
            return self.head(self.backbone(x))

    model, (clients, test), loss = FineTuned(), datasets(*blobs()), nn.CrossEntropyLoss(label_smoothing=0.1)
    result = simulate(model, clients, test, loss=loss)
    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    plain.backbone[1].num_batches_tracked.zero_()  # no layer reads it, and raysim does not send it
    assert_same(result, plain, loss=loss(plain(x), y), accuracy=(plain(x).argmax(1) == y).float().mean())


def test_distillation_from_soft_targets():
    x, _ = blobs()
    clients, test = datasets(x, (x @ torch.randn(6, 3)).softmax(1))
    model, loss = nn.Sequential(mlp(), nn.LogSoftmax(1)), nn.KLDivLoss(reduction="batchmean")
    result = simulate(model, clients, test, loss=loss)
    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    assert_same(result, plain, loss=loss(plain(x), y))


@pytest.mark.slow  # to import torchmetrics
def test_several_labels_with_pos_weight_and_torchmetrics():
    f1 = pytest.importorskip("torchmetrics.classification").MultilabelF1Score
    x, _ = blobs()
    clients, test = datasets(x, (x @ torch.randn(6, 4) > 1).float())
    model, loss = mlp(4), nn.BCEWithLogitsLoss(pos_weight=torch.tensor([1.0, 2.0, 3.0, 4.0]))
    with pytest.raises(rs.ConfigError, match="OwnMetric"):
        rs.Evaluation(metrics=[f1(num_labels=4)])
    metric = rs.metrics.OwnMetric(f1(num_labels=4), better="max", name="f1")
    result = simulate(model, clients, test, loss=loss, evaluation=rs.Evaluation(metrics=[metric]))
    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    assert_same(result, plain, loss=loss(plain(x), y), f1=f1(num_labels=4)(plain(x), y))


def test_double_precision_counts_from_numpy():
    random = np.random.default_rng(0)
    x = random.normal(size=(sum(SIZES), 6))
    clients, test = datasets(torch.from_numpy(x), torch.from_numpy(random.poisson(np.exp(x[:, 0] / 2))))
    model, loss = nn.Sequential(mlp(1), nn.Flatten(0)).double(), nn.PoissonNLLLoss()
    with pytest.raises(rs.DataError, match="set classes: 8"):
        simulate(model, clients, test, loss=loss)
    result = simulate(model, clients, test, data=partial(rs.data.TorchDataset, classes=8), loss=loss)
    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    assert_same(result, plain, loss=loss(plain(x), y))


def test_summed_loss_with_clipping():
    def loss(outputs, targets):
        return F.mse_loss(outputs, targets, reduction="sum")

    def slow(parameters):
        return torch.optim.SGD(parameters, lr=0.005)

    x, _ = blobs()
    model, (clients, test) = mlp(6), datasets(x, x)
    result = simulate(model, clients, test, rs.Local(optimizer=slow, steps=STEPS, clip_norm=40.0), loss=loss)
    train = plain_steps(loss, slow, after=lambda model: nn.utils.clip_grad_norm_(model.parameters(), 40.0))
    plain, (x, y) = fedavg(model, clients, train), whole(test)
    assert_same(result, plain, loss=loss(plain(x), y) / len(y))


def test_supervised_contrastive_loss():
    def loss(features, labels):
        z = F.normalize(features, dim=1)
        itself = torch.eye(len(z), dtype=torch.bool)
        log_p = (z @ z.T / 0.5).masked_fill(itself, -1e9).log_softmax(1)
        positive = (labels[:, None] == labels[None]) & ~itself
        return -((log_p * positive).sum(1) / positive.sum(1).clamp(min=1)).mean()

    model, (clients, test) = mlp(4), datasets(*blobs())
    with pytest.raises(rs.ConfigError, match=r"BatchLoss\(loss, measure=CrossEntropy.*OwnMetric"):
        simulate(model, clients, test, loss=loss)
    cured = rs.losses.BatchLoss(loss, measure=rs.losses.CrossEntropy())
    evaluation = rs.Evaluation(metrics=[rs.metrics.OwnMetric(loss, better="min", name="own")])
    result = simulate(model, clients, test, loss=cured, evaluation=evaluation)
    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    assert_same(result, plain, own=loss(plain(x), y))


def test_dictionaries_in_and_out():
    class Houses(Dataset):
        def __init__(self, n):
            self.sizes, self.towns = torch.randn(n, 4), torch.randint(5, (n,))

        def __len__(self):
            return len(self.towns)

        def __getitem__(self, i):
            sizes, town = self.sizes[i], self.towns[i]
            return {"sizes": sizes, "town": town}, {"kind": town % 3, "price": sizes.sum()}

    class TwoHeads(nn.Module):
        def __init__(self):
            super().__init__()
            self.town, self.net = nn.Embedding(5, 2), mlp(4)

        def forward(self, house):
            out = self.net(torch.cat([house["sizes"], self.town(house["town"])], 1))
            return {"kind": out[:, :3], "price": out[:, 3]}

    def loss(out, y):
        return F.cross_entropy(out["kind"], y["kind"]) + 0.3 * F.smooth_l1_loss(out["price"], y["price"])

    model, (*clients, test) = TwoHeads(), map(Houses, SIZES)
    with pytest.raises(rs.DataError, match=r"is a dictionary.*Local.train and Evaluation.function"):
        simulate(model, clients, test, loss=loss)
    result = simulate(model, clients, test, **own_functions(loss))
    plain, (x, y) = fedavg(model, clients, plain_steps(loss)), whole(test)
    assert_same(result, plain, loss=loss(plain(x), y))


@pytest.mark.slow
def test_packed_sequences_from_a_collate_function():
    class Reader(nn.Module):
        def __init__(self):
            super().__init__()
            self.embed, self.lstm = nn.Embedding(9, 4, padding_idx=0), nn.LSTM(4, 5, bidirectional=True)
            self.head = nn.Linear(10, 2)

        def forward(self, tokens):
            lengths = (tokens != 0).sum(1).cpu()
            packed = nn.utils.rnn.pack_padded_sequence(
                self.embed(tokens), lengths, True, enforce_sorted=False
            )
            return self.head(torch.cat(list(self.lstm(packed)[1][0]), 1))

    def collate(examples):
        texts, labels = zip(*examples, strict=True)
        return nn.utils.rnn.pad_sequence(list(texts), batch_first=True), torch.tensor(labels)

    def loader(n):
        texts = [torch.randint(1, 9, (2 + i % 5,)) for i in range(n)]
        return DataLoader([(text, int(text[0] > 4)) for text in texts], batch_size=32, collate_fn=collate)

    model, (*clients, test) = Reader(), map(loader, SIZES)
    with pytest.raises(rs.ConfigError, match=r"A training function takes the loader.*Loaders"):
        simulate(model, clients, test)
    result = simulate(model, clients, test, data=rs.data.Loaders, **own_functions(F.cross_entropy))
    plain, (x, y) = fedavg(model, clients, plain_steps(F.cross_entropy)), whole(test)
    assert_same(result, plain, loss=F.cross_entropy(plain(x), y))


def test_sparse_embeddings_with_sparse_adam():
    class Factors(nn.Module):
        def __init__(self):
            super().__init__()
            self.users, self.items = nn.Embedding(20, 3, sparse=True), nn.Embedding(30, 3, sparse=True)

        def forward(self, pairs):
            return (self.users(pairs[:, 0]) * self.items(pairs[:, 1])).sum(1)

    def adam(parameters):
        return torch.optim.SparseAdam(list(parameters), lr=0.05)

    model = Factors()
    clients, test = datasets(torch.randint(20, (sum(SIZES), 2)), torch.randint(1, 6, (sum(SIZES),)).float())
    result = simulate(model, clients, test, rs.Local(optimizer=adam, steps=STEPS), loss=nn.MSELoss())
    plain, (x, y) = fedavg(model, clients, plain_steps(F.mse_loss, adam)), whole(test)
    assert_same(result, plain, loss=F.mse_loss(plain(x), y))


def test_gradient_hook_that_keeps_a_mask():
    model, (clients, test) = mlp(), datasets(*blobs())
    mask = torch.rand(8, 6) < 0.5
    model[0].weight.data *= mask
    model[0].weight.register_hook(lambda gradient: gradient * mask)
    result = simulate(model, clients, test, rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=STEPS))
    assert_same(
        result, fedavg(model, clients, plain_steps(F.cross_entropy, lambda p: torch.optim.SGD(p, lr=0.2)))
    )


def test_chained_schedulers():
    def schedule(optimizer):
        warm_up = lr_scheduler.LinearLR(optimizer, 0.1, total_iters=3)
        return lr_scheduler.SequentialLR(
            optimizer, [warm_up, lr_scheduler.CosineAnnealingLR(optimizer, 9)], [3]
        )

    def plain_sgd(parameters):
        return torch.optim.SGD(parameters, lr=0.5)

    model, ([data, _], test) = mlp(), datasets(*blobs())
    result = simulate(model, [data], test, rs.Local(optimizer=plain_sgd, scheduler=schedule, epochs=STEPS))
    optimizer, (x, y) = plain_sgd(model.parameters()), whole(data)
    scheduler = schedule(optimizer)
    for _ in range(ROUNDS * STEPS):
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()
        scheduler.step()
    assert_same(result, model)


def test_plateau_scheduler():
    def schedule(optimizer):
        return lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=1, threshold=0.3)

    def train(model, loader, optimizer, scheduler):
        for _ in range(STEPS):
            x, y = whole(loader)
            optimizer.zero_grad()
            loss = F.cross_entropy(model(x), y)
            loss.backward()
            optimizer.step()
            scheduler.step(loss.item())

    model, ([data, _], test) = mlp(), datasets(*blobs())
    local = partial(rs.Local, optimizer=sgd, scheduler=schedule, keep_state=True)
    with pytest.raises(rs.ConfigError, match=r"give it as Local\.train"):
        simulate(model, [data], test, local(epochs=STEPS))
    result = simulate(model, [data], test, local(train=train))
    optimizer = sgd(model.parameters())
    scheduler = schedule(optimizer)
    for _ in range(ROUNDS):
        train(model, data, optimizer, scheduler)
    assert optimizer.param_groups[0]["lr"] < 0.2
    assert_same(result, model)


def test_forces_from_an_energy_with_lbfgs():
    class Forces(nn.Module):
        def __init__(self):
            super().__init__()
            self.energy = mlp(1)

        def forward(self, x):
            with torch.enable_grad():
                x = x.detach().requires_grad_()
                return -torch.autograd.grad(self.energy(x).sum(), x, create_graph=True)[0]

    def lbfgs(parameters):
        return torch.optim.LBFGS(parameters, lr=0.3, max_iter=3)

    def train(model, data):
        optimizer, (x, y) = lbfgs(model.parameters()), whole(data)

        def closure():
            optimizer.zero_grad()
            loss = F.mse_loss(model(x), y)
            loss.backward()
            return loss

        optimizer.step(closure)

    x, _ = blobs()
    model, (clients, test) = Forces(), datasets(x, -x.tanh())
    result = simulate(model, clients, test, rs.Local(optimizer=lbfgs, steps=1), loss=nn.MSELoss())
    plain, (x, y) = fedavg(model, clients, train), whole(test)
    assert_same(result, plain, loss=F.mse_loss(plain(x), y))


def test_weighted_sampler_in_a_loader():
    def loader(data):
        # The sampler draws every example of two classes once, so its order does not matter.
        weights = (data.tensors[1] != 2).double()
        return DataLoader(
            data, 32, sampler=WeightedRandomSampler(weights, int(weights.sum()), replacement=False)
        )

    model, ([data, _], test) = mlp(), datasets(*blobs())
    with pytest.raises(rs.ConfigError, match=r"A training function takes the loader.*Loaders"):
        simulate(model, [loader(data)], test, rs.Local(optimizer=sgd, epochs=STEPS))
    result = simulate(model, [loader(data)], test, data=rs.data.Loaders, **own_functions(F.cross_entropy))
    assert_same(result, fedavg(model, [loader(data)], plain_steps(F.cross_entropy)))


@pytest.mark.slow
def test_lazy_layers_on_transformed_images():
    class Images(Dataset):
        def __init__(self, transform):
            self.pixels = np.random.default_rng(0).integers(256, size=(sum(SIZES), 6, 6, 3), dtype=np.uint8)
            self.targets, self.transform = [i % 3 for i in range(sum(SIZES))], transform

        def __len__(self):
            return len(self.targets)

        def __getitem__(self, i):
            return self.transform(self.pixels[i]), self.targets[i]

    images = Images(lambda pixels: torch.from_numpy(pixels).permute(2, 0, 1) / 127.5 - 1)
    *clients, test = (Subset(images, part.tolist()) for part in torch.randperm(sum(SIZES)).split(SIZES))
    model = nn.Sequential(
        nn.LazyConv2d(2, 3), nn.LazyBatchNorm2d(momentum=None), nn.ReLU(), nn.Flatten(), nn.LazyLinear(3)
    )
    result = simulate(model, clients, test)
    # Lazy layers draw their weights late, so the plain loop starts from those that raysim drew.
    start = simulate(model, clients, test, rs.Local(rs.optimizers.SGD(lr=0.1), steps=0), rounds=1).model()
    plain, (x, y) = fedavg(start, clients, plain_steps(F.cross_entropy)), whole(test)
    assert_same(result, plain, loss=F.cross_entropy(plain(x), y))


def test_max_norm_constraint_in_forward():
    class Constrained(nn.Linear):
        def forward(self, x):
            self.weight.data = torch.renorm(self.weight.data, p=2, dim=0, maxnorm=0.5)
            return super().forward(x)

    model, (clients, test) = nn.Sequential(nn.Linear(6, 8), nn.ELU(), Constrained(8, 3)), datasets(*blobs())
    result = simulate(model, clients, test, rs.Local(optimizer=rs.optimizers.SGD(lr=0.5), steps=STEPS))
    plain = fedavg(model, clients, plain_steps(F.cross_entropy, lambda p: torch.optim.SGD(p, lr=0.5)))
    x, y = whole(test)
    assert_same(result, plain, loss=F.cross_entropy(copy.deepcopy(plain)(x), y))
