"""A ``ClientApp`` gives the weights and metrics that it gives under Flower's own strategy.

Flower pins packages that the extra ``dev`` has in other versions, so ``.ci/run`` runs this file in an environment of
its own.
"""

import os

import numpy as np
import pytest
import torch

import raysim as rs
from tests.support.experiments import same

os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
pytest.importorskip("flwr")

from flwr.app import ArrayRecord, ConfigRecord, Context, Error, Message, MetricRecord, RecordDict
from flwr.client import NumPyClient
from flwr.clientapp import ClientApp
from flwr.serverapp import strategy
from flwr.supercore.task_identity import TaskIdentity

from tests.system.user_code import flower_app as user
from tests.system.user_code.flower_app import Net, app_of

CLIENTS, ROUNDS = 3, 3
RUN = {"batch-size": 4, "local-epochs": 2}
CONFIG = {"lr": 0.02}


class Grid:
    """Hands the messages of Flower's strategy to the app, in this process."""

    def __init__(self, app):
        self.app = app
        nodes = [{"partition-id": i, "num-partitions": CLIENTS} for i in range(CLIENTS)]
        self.contexts = {10 + i: Context(1, 10 + i, node, RecordDict(), RUN) for i, node in enumerate(nodes)}

    def get_node_ids(self):
        return list(self.contexts)

    def push_messages(self, messages):
        self.replies = {}
        for message in messages:
            metadata = message.metadata
            metadata.__dict__["_message_id"] = str(metadata.dst_node_id)  # as Flower's own grids do
            alone = Message(
                content=RecordDict(dict(message.content)), metadata=metadata
            )  # nodes share no records
            self.replies[metadata.message_id] = self.app(alone, self.contexts[metadata.dst_node_id])
        return list(self.replies)

    def pull_messages(self, ids):
        return [reply for name, reply in self.replies.items() if name in ids]


@pytest.fixture
def by_flower(monkeypatch):
    for name in ("_task_id", "_run_id", "_node_id"):
        monkeypatch.setattr(TaskIdentity, name, 1)

    def run(app, simulation, kind=strategy.FedAvg, **more):
        initial = ArrayRecord(simulation.initial_model().state_dict())
        return kind().start(Grid(app), initial, ROUNDS, train_config=ConfigRecord(CONFIG), **more)

    return run


def experiment(app, **more):
    fields = {"run_config": RUN, "train_config": CONFIG, "rounds": ROUNDS} | more
    return rs.flower.simulation(app, Net, CLIENTS, **fields)


def assert_same_weights(result, theirs):
    weights = result.model().state_dict()
    for name, value in theirs.arrays.to_torch_state_dict().items():
        if not name.endswith("num_batches_tracked"):  # no layer reads it, and raysim does not send it
            torch.testing.assert_close(weights[name], value.float(), rtol=0, atol=1e-5)


def by_round(metrics, name):
    return [metrics[round][name] for round in sorted(metrics)]


APPS = {
    "plain": app_of,
    "with state": lambda: app_of(user.train_with_state, user.evaluate_with_state),
    "with a mod": lambda: app_of(mods=[user.halve_rate]),
}


@pytest.mark.parametrize("name", APPS)
def test_weights_and_metrics_are_flowers(name, by_flower):
    simulation = experiment(APPS[name]())
    result, theirs = simulation.run(None), by_flower(APPS[name](), simulation)
    assert simulation.data.sizes == (12, 20, 28)
    assert_same_weights(result, theirs)
    ours = result.metrics.query("round > 0")
    tests = theirs.evaluate_metrics_clientapp
    np.testing.assert_allclose(ours["loss"], by_round(tests, "eval_loss"), atol=1e-5)
    np.testing.assert_allclose(ours["accuracy"], by_round(tests, "eval_acc"), atol=1e-6)
    np.testing.assert_allclose(
        ours["train_loss"], by_round(theirs.train_metrics_clientapp, "train_loss"), atol=1e-5
    )


@pytest.mark.parametrize("handler", [user.evaluate, None])
def test_the_server_evaluates(handler, by_flower):
    simulation = experiment(app_of(evaluate=handler), evaluate_fn=user.on_server)
    metrics, theirs = (
        simulation.run(None).metrics,
        by_flower(app_of(), simulation, evaluate_fn=user.on_server),
    )
    np.testing.assert_allclose(
        metrics["loss"], by_round(theirs.evaluate_metrics_serverapp, "loss"), atol=1e-5
    )
    if handler:
        wanted = by_round(theirs.evaluate_metrics_clientapp, "eval_loss")
        np.testing.assert_allclose(metrics["client_loss"][1:], wanted, atol=1e-5)


def test_another_strategy(by_flower):
    simulation = experiment(app_of(), rule=rs.rules.Robust(rs.aggregators.Median()))
    assert_same_weights(simulation.run(None), by_flower(app_of(), simulation, strategy.FedMedian))


def test_state_outlasts_a_resume(tmp_path):
    make = lambda rounds: experiment(APPS["with state"](), rounds=rounds, cohort=3)
    make(1).run(tmp_path)
    assert same(rs.resume(tmp_path, make(3)), make(3).run(None))


@pytest.mark.parametrize(
    "changes",
    [
        {"app": app_of(user.train_with_state, mods=[user.halve_rate])},
        {"run_config": RUN | {"local-epochs": 1}},
        {"train_config": {"lr": 0.5}},
    ],
)
def test_another_app_does_not_resume(changes, tmp_path):
    fields = {"app": APPS["with a mod"](), "rounds": 1}
    experiment(**fields).run(tmp_path)
    with pytest.raises(rs.ConfigError, match="was"):
        rs.resume(tmp_path, experiment(**fields | changes | {"rounds": 2}))


def test_a_sweep_reaches_the_configuration():
    changed = experiment(app_of()).replaced(
        {"local.train.config_lr": 0.05, "local.train.run_local_epochs": 1}
    )
    assert same(
        changed.run(None),
        experiment(app_of(), train_config={"lr": 0.05}, run_config=RUN | {"local-epochs": 1}).run(None),
    )


def test_a_rules_term_and_the_clock_reach_the_apps_network():
    def proximal(message, context):
        net, loader = user.received(message), user.loader_of(context)
        for p in net.parameters():
            begin = p.detach().clone()
            p.register_hook(lambda grad, p=p, begin=begin: grad + 2 * (p.detach() - begin))
        user.fit(net, loader, torch.optim.SGD(net.parameters(), CONFIG["lr"], momentum=0.9), 2)
        return user.reply(message, net.state_dict(), loader)

    result = experiment(app_of(), rule=rs.rules.FedProx(2.0), devices=rs.Devices(step_seconds=1)).run(None)
    torch.testing.assert_close(result.x_P, experiment(app_of(proximal)).run(None).x_P, rtol=0, atol=1e-5)
    assert result.metrics["sim_seconds"].iloc[-1] == ROUNDS * 2 * 28 / 4


def test_held_out_clients_keep_their_partitions():
    def train(message, context):
        trained.add(context.node_config["partition-id"])
        return user.train(message, context)

    trained, seen = set(), set()
    for seed in range(3):
        simulation = experiment(app_of(train), evaluation=rs.Evaluation(unseen=0.3), rounds=1, seed=seed)
        trained.clear()
        table = simulation.run(None).clients
        assert {12 + 8 * partition for partition in trained} == set(simulation.load()[1].sizes_N)
        assert table["unseen"].any()
        seen |= trained
    assert 2 in seen


class Numpy(NumPyClient):
    def __init__(self, context):
        self.net, self.context = Net(), context

    def take(self, arrays):
        self.net.load_state_dict(dict(zip(self.net.state_dict(), map(torch.tensor, arrays), strict=True)))

    def fit(self, parameters, config):
        self.take(parameters)
        loader = user.loader_of(self.context)
        loss = user.fit(
            self.net, loader, torch.optim.SGD(self.net.parameters(), config["lr"], momentum=0.9), 2
        )
        return [t.numpy() for t in self.net.state_dict().values()], len(loader.dataset), {"train_loss": loss}

    def evaluate(self, parameters, config):
        self.take(parameters)
        x, y = user.loader_of(self.context, tests=True).dataset.tensors
        loss, accuracy = user.measure(self.net, x, y)
        return loss, len(y), {"accuracy": accuracy}


def test_an_app_from_a_client_fn():
    app = ClientApp(lambda context: Numpy(context).to_client())
    assert same(experiment(app).run(None), experiment(app_of()).run(None))


def test_the_server_functions_of_a_client_fn():
    def central(round, arrays, config):
        return float(np.abs(arrays[0]).sum()), {"accuracy": round / 10}

    class Told(Numpy):
        def fit(self, parameters, config):
            return super().fit(parameters, {"lr": 0.02 / config["server-round"]})

    app = ClientApp(lambda context: Numpy(context).to_client())
    result = experiment(app, train_config=lambda round: {"lr": 0.02 / round}, evaluate_fn=central).run(None)
    assert torch.equal(
        result.x_P, experiment(ClientApp(lambda context: Told(context).to_client())).run(None).x_P
    )
    last = result.metrics.iloc[-1]
    first_layer = next(iter(result.model().state_dict().values()))
    assert (last["loss"], last["accuracy"]) == pytest.approx((first_layer.abs().sum().item(), 0.3))
    with pytest.raises(rs.ConfigError, match="Give it as train_config"):
        experiment(app, on_fit_config_fn=dict)


def test_the_calls_before_round_1_leave_no_trace_in_files(tmp_path):
    def train(message, context):
        folder = tmp_path / "state" / str(context.node_config["partition-id"])
        folder.mkdir(parents=True, exist_ok=True)
        visits = torch.load(folder / "visits.pt") if (folder / "visits.pt").exists() else 0
        assert visits == message.content["config"]["server-round"] - 1
        torch.save(visits + 1, folder / "visits.pt")
        np.save(folder / "new.npy", visits)
        os.replace(folder / "new.npy", folder / "visits.npy")
        with open(tmp_path / "log", "a") as log:
            log.write("+")
        return user.train(message, context)

    (tmp_path / "log").write_text("old")
    simulation = experiment(app_of(train))
    assert os.listdir(tmp_path) == ["log"]
    simulation.run(None)
    assert (tmp_path / "log").read_text() == "old" + "+" * CLIENTS * ROUNDS


def test_an_app_that_replies_with_its_change():
    def train(message, context):
        before = message.content["arrays"].to_torch_state_dict()
        reply = user.train(message, context)
        after = reply.content["arrays"].to_torch_state_dict()
        reply.content["arrays"] = ArrayRecord({name: after[name] - before[name] for name in after})
        return reply

    assert same(experiment(app_of(train)).run(None), experiment(app_of()).run(None))


def test_given_sizes_save_the_first_calls():
    def train(message, context):
        calls.append(context.node_config["partition-id"])
        return user.train(message, context)

    calls = []
    simulation = experiment(app_of(train), sizes=[12, 20, 28], test_sizes=[12, 8, 4])
    assert calls == [0]
    assert same(simulation.run(None), experiment(app_of()).run(None))


@pytest.mark.parametrize("sizes", [None, 1])
def test_each_reply_gives_the_weight_of_its_round(sizes, by_flower):
    def train(message, context):
        reply = user.train(message, context)
        round = message.content["config"]["server-round"]
        reply.content["metrics"]["num-examples"] = 1 + context.node_config["partition-id"] * round**2
        return reply

    simulation = experiment(app_of(train), sizes=sizes)
    assert_same_weights(simulation.run(None), by_flower(app_of(train), simulation))


def replying(**records):
    return app_of(lambda message, context: Message(RecordDict(records), reply_to=message))


WEIGHTS, ONE = ArrayRecord(Net().state_dict()), MetricRecord({"num-examples": 1})


@pytest.mark.parametrize(
    ("app", "words"),
    [
        (ClientApp, "needs a ClientApp object"),
        (ClientApp(), r"@app.train\(\)"),
        (app_of(evaluate=None), "Nothing would measure"),
        (app_of(lambda message, context: None), "must return a Message"),
        (replying(arrays=WEIGHTS), "has the number 'num-examples'"),
        (replying(arrays=WEIGHTS, metrics=MetricRecord({"num-examples": 0})), "needs examples to train"),
        (replying(arrays=WEIGHTS, metrics=MetricRecord({"num-examples": -1})), "That entry is -1"),
        (replying(metrics=ONE), "replies with '0 arrays'"),
        (
            replying(arrays=ArrayRecord(Net().head.state_dict()), metrics=ONE),
            "do not have the names and shapes",
        ),
        (replying(arrays=WEIGHTS, variates=WEIGHTS, metrics=ONE), "'arrays' and 'variates'"),
    ],
)
def test_what_does_not_fit_is_refused(app, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(app)


def test_an_error_in_a_reply_ends_the_run():
    app = app_of(lambda message, context: Message(Error(7, "no disk"), reply_to=message))
    with pytest.raises(RuntimeError, match="error 7: no disk"):
        experiment(app)


@pytest.mark.slow
def test_on_actors(ray_session):
    simulation = experiment(APPS["with state"]())
    assert same(simulation.replaced(placement=rs.Placement(actors=2)).run(None), simulation.run(None))
