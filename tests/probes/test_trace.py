"""Probes do not change a run: weights, metrics and bits are the same without them."""

from dataclasses import dataclass

import pytest
import torch

import raysim as rs
from raysim.parts import Probe
from raysim.probes import Drift, GradientDeviation
from tests.probes.every_probe import ALL
from tests.probes.own import Halfway
from tests.rules.every_rule import EXAMPLES
from tests.support.experiments import arrays, digits, ran, same
from tests.support.invariants import local_for, ragged

KEPT = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)
RULES = {
    "adaptive": rs.rules.Averaging(server=rs.optimizers.Adam(lr=0.01)),  # tensors in the server's state
    "own": Halfway(),
}
NUMBERS = [
    "deviation", "deviation_squared", "deviation_relative", "drift", "lipschitz", "deviation_loss",
    "gradient_variance", "gradient_variance_relative", "gradient_cosine", "consensus", "consensus_relative",
]  # fmt: skip


def with_all_probes(sim):
    """Return the names of metrics without probes, after comparing them to the bit, and the probes' numbers."""
    without, probed = sim.run(None), sim.replaced(probes=ALL).run(None)
    columns = without.metrics.columns.drop("seconds")
    assert torch.equal(without.x_P, probed.x_P)
    assert without.metrics[columns].equals(probed.metrics[columns])
    return set(columns), probed.metrics.drop(columns=without.metrics.columns).iloc[1:]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "form"), [("adaptive", "loop"), ("own", "stacked"), ("adaptive", "inplace")]
)
def test_nothing_is_sent_or_changed(rule, form):
    execution = rs.Execution(form=form, block=3)
    others, numbers = with_all_probes(digits(rule=RULES[rule], local=KEPT, rounds=3, execution=execution))
    assert {"bits_up", "bits_down", "train_loss"} <= others
    assert set(numbers) == set(NUMBERS)
    assert numbers.notna().all(axis=None)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:2 of 8 clients have too few examples")  # personal rules hold some out
@pytest.mark.parametrize(
    "rule",
    [many[0] for name, many in EXAMPLES.items() if many[0].waits and name != "FedAMP"],
    ids=lambda rule: type(rule).__name__,
)
def test_nothing_is_sent_or_changed_by_any_rule(rule):
    partition = rs.partitions.Dirichlet(clients=8, alpha=0.5)
    sim = ragged(
        rule,
        local_for(rule),
        data=arrays(n=96),
        partition=partition,
        rounds=2,
        execution=rs.Execution(block=5),
    )
    _, numbers = with_all_probes(sim)
    assert numbers[["drift", "deviation", "gradient_variance", "consensus"]].notna().all(axis=None)


def test_a_rule_that_sends_no_common_model_is_refused():
    rule = EXAMPLES["FedAMP"][0]
    with pytest.raises(rs.ConfigError, match="which FedAMP never sends"):
        ragged(rule, local_for(rule), rounds=1, probes=ALL).run(None)


@pytest.mark.slow
def test_resumed(tmp_path):
    sim = digits(local=KEPT, rounds=4, probes=ALL, checkpoint_every=1)
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(sim.run(None), rs.resume(tmp_path / "run", sim))


def test_only_rounds_that_are_evaluated():
    from raysim._report.events import RoundDone

    coordinator, outcome = ran(digits(rounds=5, evaluate_every=2, probes=ALL))
    rows = outcome.rows
    assert [r["round"] for r in rows if "drift" in r] == [2, 4, 5]
    assert [r["round"] for r in rows] == [0, 2, 4, 5]
    told = [e.round for e in coordinator.log.events if isinstance(e, RoundDone) and "drift" in e.numbers]
    assert told == [2, 4, 5]


@dataclass(frozen=True)
class Two(Probe):
    """A user's probe."""

    column: str = "two"

    def measure(self, clients, rule, server):
        return {self.column: 2.0}


def test_a_users_probe_next_to_raysims():
    assert digits(rounds=1, probes=(Two(), Drift())).run(None).metrics["two"].tolist()[1:] == [2.0]


@pytest.mark.parametrize("column", ["loss", "round", "train_loss"])
def test_a_probe_cannot_replace_a_column_of_the_run(column):
    with pytest.raises(rs.ConfigError, match=f"Two.measure .*'{column}'.*column"):
        digits(rounds=1, probes=(Two(column),)).run(None)


TEXT = """
data: Digits
partition: {name: IID, clients: 5}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2}
probes: [Drift, {name: GradientDeviation}]
"""


def test_yaml():
    sim = digits(probes=ALL)
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert rs.Simulation.from_yaml(TEXT).probes == (Drift(), GradientDeviation())
    assert rs.Simulation.from_yaml(TEXT, ["probes=[]"]).probes == ()


@pytest.mark.parametrize(
    ("override", "words"),
    [
        ("probes=[Drfit]", "probes[0]: there is no probe 'Drfit'."),
        ("probes=[Drift, Averaging]", "probes[1]: there is no probe 'Averaging'."),
        ("probes=[{name: Drift, every: 2}]", "probes[0]: Drift has no field 'every'."),
        ("probes=[3]", "Simulation.probes must be"),
    ],
)
def test_mistakes(override, words):
    with pytest.raises(rs.ConfigError) as error:
        rs.Simulation.from_yaml(TEXT, [override])
    assert words in str(error.value)
