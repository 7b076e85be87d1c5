"""Schedulers of torch, and a loop by hand that steps them."""

from torch.nn import functional as F
from torch.optim import lr_scheduler

STEPS, ROUNDS = 2, 4
LONG = {
    "warm-up": lambda o: lr_scheduler.LinearLR(o, 0.1, total_iters=5),
    "milestone at a round's end": lambda o: lr_scheduler.MultiStepLR(o, [STEPS]),
    "cycle with momentum": lambda o: lr_scheduler.OneCycleLR(o, 0.1, total_steps=STEPS * ROUNDS),
    "endless": lambda o: lr_scheduler.ExponentialLR(o, 0.5),
    "stages": lambda o: lr_scheduler.SequentialLR(
        o, [lr_scheduler.LinearLR(o, total_iters=1), lr_scheduler.CosineAnnealingLR(o, 7)], [1]
    ),
}
SHORT = {
    "cycle": lambda o: lr_scheduler.OneCycleLR(o, 0.1, total_steps=STEPS, pct_start=0.1),
    "down to zero": lambda o: lr_scheduler.LambdaLR(o, lambda step: 1 - step / STEPS),
    "by the client": lambda o, client=None: lr_scheduler.LambdaLR(o, lambda step: 1 / (1 + step)),
}
SCHEDULERS = {
    "OneCycle": lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 0.01, total_steps=100),
    "MultiStep": lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [3, 20], 0.5),
    "Lambda": lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step)),
    "Sequential": lambda optimizer: lr_scheduler.SequentialLR(
        optimizer,
        [lr_scheduler.LinearLR(optimizer, total_iters=4), lr_scheduler.CosineAnnealingLR(optimizer, 50)],
        [4],
    ),
}


def loop(make, schedule=None, keep=False, term=None):
    kept = {}

    def train(model, batches, client):
        if not keep or client not in kept:
            kept[client] = (optimizer := make(model)), schedule and schedule(optimizer)
        (optimizer, scheduler), start = kept[client], [p.detach().clone() for p in model.parameters()]
        for x, y in batches:

            def closure(x=x, y=y):
                model.zero_grad()
                loss = F.cross_entropy(model(x), y) + (term(model, start) if term else 0)
                loss.backward()
                return loss

            optimizer.step(closure)
            if scheduler:
                scheduler.step()

    return train
