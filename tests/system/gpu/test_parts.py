"""Every part gives the CPU's numbers on a GPU, and a step asks little of it."""

import pytest
from raysim.tuning.vectorised import Population

import raysim as rs
from raysim._experiment import config
from raysim.parts import Optimizer, Probe, Rule
from tests.clients import kind_experiments, recipe_by_hand
from tests.clients.training.recipes import CASES
from tests.coordinator.invariants.mistakes import RIGHT
from tests.data.pytorch import dataset_experiments
from tests.exchange.channel.every_transform import EXAMPLES, experiment
from tests.rules.every_rule import FEW
from tests.support import invariants
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits
from tests.system.gpu.both import agree, run
from tests.system.user_code import natural_optimizers as natural, natural_rules as own

SGD, A, L = rs.optimizers.SGD, rs.aggregators, rs.losses
FEWER = rs.data.Arrays(FEW.x_train[:180], FEW.y_train[:180], FEW.x_test, FEW.y_test)


def examples(kind):
    """The first example of each class."""
    return [pytest.param(config.examples(cls)[0], id=name) for name, cls in config.classes(kind).items()]


name_of = lambda part: type(part).__name__


def briefly(simulation):
    agree(simulation.replaced({"execution.block": 4}, data=FEWER, rounds=2))


@pytest.mark.filterwarnings("ignore:1 of 13 clients have too few examples")  # personal rules hold some out
@pytest.mark.parametrize("rule", examples(Rule))
def test_rules(rule):
    briefly(invariants.ragged(rule, invariants.local_for(rule)))


@pytest.mark.parametrize("optimizer", examples(Optimizer))
def test_optimizers(optimizer):
    kept = not optimizer.needs_plain_mean  # which would refuse a sampled cohort
    briefly(digits(local=rs.Local(optimizer, epochs=1, batch_size=8, keep_state=kept)))


@pytest.mark.parametrize("transform", [pytest.param(many[0], id=name) for name, many in EXAMPLES.items()])
def test_transforms(transform):
    briefly(experiment(transform))


@pytest.mark.filterwarnings("ignore:Local.shuffle")
@pytest.mark.parametrize("way", ["update", "step", "neighbours", "in place"])
def test_natural_code(way):
    others = {"neighbours": own.Gossiping(True), "in place": own.Momentum(True, 2)}
    rule = others.get(way) or own.adding(own.SKIPPING[way][0])
    optimizer = natural.PLAIN if way == "step" else natural.TwoGradients()
    agree(natural.experiment(optimizer, {"keep_state": way != "step"}, rule=rule, rounds=2))


def test_custom_parts_are_tried_and_vectorised():
    sim = natural.experiment(natural.Assigning(), rule=RIGHT, model=natural.MLP)
    sims = [sim.replaced({"placement.device": "cuda", "local.optimizer.lr": lr}) for lr in (0.1, 0.2)]
    assert Population(sims).run()[0].x_P == pytest.approx(sim.run(None).x_P, abs=1e-5)


AGGREGATORS = [A.Median(), A.TrimmedMean(trim=0.2), A.Krum(byzantine=2), A.GeometricMedian()]


@pytest.mark.parametrize(
    "aggregator", [*AGGREGATORS, A.Bucketing(A.CenteredClipping(radius=0.1))], ids=name_of
)
def test_aggregators(aggregator):
    briefly(digits(rule=rs.rules.Robust(aggregator), cohort=9))


@pytest.mark.parametrize("probe", examples(Probe))
def test_probes(probe):
    briefly(digits(probes=(probe,)))


MEASURED = rs.Evaluation(
    validation=0.1, test=0.2, metrics=(rs.metrics.MacroF1(), rs.metrics.CalibrationError())
)
ONE = rs.Local(SGD(lr=0.1), steps=2, batch_size=4)
FIELDS = {
    "focal loss": {"loss": L.Focal()},
    "label smoothing": {"loss": L.LabelSmoothing()},
    "class weights": {"loss": L.ClassWeights()},
    "a loss of the batch": {"loss": config.examples(L.BatchLoss)[0]},
    "adversarial training": {
        "local": rs.Local(SGD(lr=0.1), steps=2, objective=rs.objectives.Adversarial(0.1, 2))
    },
    "a line search on several batches": {
        "local": rs.Local(rs.optimizers.Armijo(1.0), epochs=1, batch_size=3, accumulate=2)
    },
    "a schedule by step, asynchronous": {
        "rule": rs.rules.FedBuff(buffer=3),
        "local": rs.Local(SGD(rs.schedules.Cosine(0.1, steps=9), 0.5), epochs=1, batch_size=4),
    },
    "personal layers": {
        "keep": ("3.*",),
        "evaluation": MEASURED,
        "partition": rs.partitions.IID(6),
        "cohort": 4,
    },
    "further test sets and a backdoor": {
        "evaluation": rs.Evaluation(test_sets=[rs.TestSet("low", labels=[0, 1])]),
        "uplink": [rs.attacks.Backdoor(0.3)],
        "rule": rs.rules.Robust(A.Bulyan(1)),
        "cohort": 7,
    },
    "downlink": {"downlink": rs.compressors.TopK(fraction=0.3)},
    "a record": {"record": "clients"},
    "deadline": {
        "devices": rs.Devices(step_seconds=0.1, speed=rs.devices.Pareto(), up=1e6),
        "waiting": rs.devices.Deadline(seconds=0.3),
    },
}


@pytest.mark.parametrize("name", FIELDS)
def test_other_fields(name):
    briefly(digits(**FIELDS[name]))


@pytest.mark.parametrize(
    ("form", "name", "case"),
    in_turn(
        ["stacked", "loop"],
        ["perceptron", "normalised", "wide"],
        ["everything", "accumulated", "two optimisers", "Muon"],
    ),
)
def test_the_usual_recipe_as_in_pytorch(case, name, form):
    result, ready, _ = run(recipe_by_hand.experiment(recipe_by_hand.network(name), CASES[case][0], form))
    assert ("GPU" in ready.device, ready.form) == (True, form)
    recipe_by_hand.assert_same(result, recipe_by_hand.by_hand(recipe_by_hand.network(name), *CASES[case]))


def test_clients_of_several_kinds():
    model = kind_experiments.Nested(norm=True)
    agree(kind_experiments.experiment(model=model, rule=rs.rules.Scaffold(), cohort=3, rounds=2))


def test_examples_that_are_read_when_they_are_needed():
    data = rs.data.TorchDataset(dataset_experiments.of_client, clients=6)
    agree(dataset_experiments.experiment(data, evaluation=rs.Evaluation(validation=0.2, test=0.2)))


G = rs.augmentations
RANDOM = ("GaussianNoise", "RandomErasing", "RandAugment")


@pytest.mark.parametrize(
    "augmentation",
    [G.RandomCrop(), G.RandomFlip(), *map(G.Torchvision, RANDOM)],
    ids=lambda part: getattr(part, "transform", name_of(part)),
)
def test_augmentations_draw_what_they_draw_on_the_cpu(augmentation):
    data = rs.data.Arrays(FEW.x_train[:60], FEW.y_train[:60], FEW.x_test, FEW.y_test, augment=(augmentation,))
    agree(digits(data=data, partition=rs.partitions.IID(4), local=ONE, cohort=None, rounds=1))


# ---- how much is asked of the device ---------------------------------------------------------------------------------

LAUNCHES = {"SGD": 30, "Adam": 46, "SAM": 75}
"""At most, for a local step of a whole stack of clients."""


def counted(gpu, optimizer, steps, rounds=1):
    local, counts = rs.Local(optimizer, steps=steps, batch_size=8), gpu.count_again()
    run(digits(local=local, rounds=rounds, evaluate_every=rounds, execution=rs.Execution(block=64)))
    return counts


@pytest.mark.parametrize(
    ("name", "optimizer"),
    [
        ("SGD", SGD(lr=0.1)),
        ("Adam", rs.optimizers.Adam(lr=0.01)),
        ("SAM", rs.optimizers.SAM(lr=0.1)),
    ],
)
def test_a_local_step(gpu, name, optimizer):
    """Few launches, and the host never waits nor sends."""
    few, more = counted(gpu, optimizer, 3), counted(gpu, optimizer, 13)
    assert 100 < more.launches - few.launches <= 10 * LAUNCHES[name], more.launched - few.launched
    assert (more.waits, more.sent) == (few.waits, few.sent), more.waited - few.waited


def test_a_round(gpu):
    """The host waits for what clients report and for their mean, and for nothing else."""
    few, more = counted(gpu, SGD(lr=0.1), 3), counted(gpu, SGD(lr=0.1), 3, rounds=11)
    assert 10 <= more.waits - few.waits <= 10 * 2, more.waited - few.waited
    assert 10 <= more.sent - few.sent <= 10 * 5
    assert more.launches - few.launches <= 10 * (3 * LAUNCHES["SGD"] + 100), more.launched - few.launched
