"""Apps for Flower's Message API that know nothing of raysim. Each client makes its own data."""

import pickle

import torch
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.ReLU())
        self.head = nn.Linear(8, 3)

    def forward(self, x):
        return self.head(self.body(x))


def loader_of(context, tests=False):
    partition, partitions = context.node_config["partition-id"], context.node_config["num-partitions"]
    size = 4 * (partitions - partition) if tests else 12 + 8 * partition
    x = torch.randn(size, 6, generator=torch.Generator().manual_seed(2 * partition + tests)) + 0.3 * partition
    return DataLoader(TensorDataset(x, x[:, :3].argmax(1)), context.run_config["batch-size"])


def fit(net, loader, optimizer, epochs):
    losses = []
    for x, y in [*loader] * epochs:
        optimizer.zero_grad()
        loss = F.cross_entropy(net(x), y)
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    return sum(losses) / len(losses)


@torch.no_grad()
def measure(net, x, y):
    out = net.eval()(x)
    return F.cross_entropy(out, y).item(), (out.argmax(1) == y).float().mean().item()


def received(message):
    net = Net()
    net.load_state_dict(message.content["arrays"].to_torch_state_dict(), strict=False)
    return net


def reply(message, state, loader, **metrics):
    records = {"metrics": MetricRecord({**metrics, "num-examples": len(loader.dataset)})}
    return Message(RecordDict(records | ({"arrays": ArrayRecord(state)} if state else {})), reply_to=message)


def train(message, context):
    net, loader = received(message), loader_of(context)
    optimizer = torch.optim.SGD(net.parameters(), message.content["config"]["lr"], momentum=0.9)
    loss = fit(net, loader, optimizer, context.run_config["local-epochs"])
    return reply(message, net.state_dict(), loader, train_loss=loss)


def evaluate(message, context, head=None):
    net, loader = received(message), loader_of(context, tests=True)
    if head:
        net.head.load_state_dict(head)
    loss, accuracy = measure(net, *loader.dataset.tensors)
    return reply(message, None, loader, eval_loss=loss, eval_acc=accuracy)


def train_with_state(message, context):
    """The head, the optimiser and a history stay with the client, and the step size follows the round."""
    net, loader, state = Net(), loader_of(context), context.state
    if "head" in state:
        net.head.load_state_dict(state["head"].to_torch_state_dict())
    net.load_state_dict(message.content["arrays"].to_torch_state_dict(), strict=False)
    optimizer = torch.optim.SGD(net.parameters(), 1.0, momentum=0.9)
    if "optimizer" in state:
        optimizer.load_state_dict(pickle.loads(state["optimizer"]["bytes"]))
    config = message.content["config"]
    optimizer.param_groups[0]["lr"] = config["lr"] / config["server-round"]
    losses = [*state.get("history", {}).get("losses", []), fit(net, loader, optimizer, 1)]
    state["head"] = ArrayRecord(net.head.state_dict())
    state["optimizer"] = ConfigRecord({"bytes": pickle.dumps(optimizer.state_dict())})
    state["history"] = MetricRecord({"losses": losses})
    shared = {name: value for name, value in net.state_dict().items() if name.startswith("body")}
    return reply(message, shared, loader, train_loss=sum(losses))


def evaluate_with_state(message, context):
    return evaluate(message, context, context.state["head"].to_torch_state_dict())


def halve_rate(message, context, call_next):
    """A mod."""
    if message.metadata.message_type == "train":
        message.content["config"] = ConfigRecord(
            {**message.content["config"], "lr": message.content["config"]["lr"] / 2}
        )
    return call_next(message, context)


def on_server(round, arrays):
    net = Net()
    net.load_state_dict(arrays.to_torch_state_dict(), strict=False)
    x = torch.randn(40, 6, generator=torch.Generator().manual_seed(99))
    loss, accuracy = measure(net, x, x[:, :3].argmax(1))
    return MetricRecord({"loss": loss, "accuracy": accuracy})


def app_of(train=train, evaluate=evaluate, mods=None):
    app = ClientApp(mods=mods)
    app.train()(train)
    if evaluate:
        app.evaluate()(evaluate)
    return app
