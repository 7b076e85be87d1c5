"""Invalid fields and experiments that rules with a server refuse."""

import pytest

import raysim as rs
from tests.rules.votes import PLAIN
from tests.support.experiments import digits

r, SGD, Armijo = rs.rules, rs.optimizers.SGD, rs.optimizers.Armijo
VOTE, ALIGN = r.MajorityVote(vote=PLAIN, lr=0.1), r.GradAlign(beta=0.1)
ADAM = rs.optimizers.Adam(lr=0.1)
MOMENTUM, DECAY = SGD(lr=0.1, momentum=0.9), SGD(lr=0.1, weight_decay=0.01)


class Signs(SGD):
    """Steps along signs, with SGD's fields."""

    def update(self, x_CP, grad_CP, state, lr):
        super().update(x_CP, grad_CP.sign(), state, lr)


def assert_refused(words, make, fields):
    """In one line that has these words in it; " ... " stands for anything between them."""
    with pytest.raises(rs.ConfigError) as error:
        make(**fields)
    message = str(error.value)
    assert all(part in message for part in words.split(" ... ")), message
    assert "\n" not in message


@pytest.mark.parametrize(
    ("rule", "fields", "words"),
    [
        (r.FedProx, {"mu": -1.0}, "FedProx.mu must be greater than or equal to 0, got -1"),
        (
            r.FedProx,
            {"mu": 0.1, "weighting": "size"},
            "weighting must be 'examples' or 'uniform', got 'size'",
        ),
        (r.FedNova, {"mu": -1}, "FedNova.mu must be greater than or equal to 0, got -1"),
        (r.FedDyn, {"alpha": 0}, "FedDyn.alpha must be greater than 0"),
        (r.FedDyn, {"alpha": -0.1}, "FedDyn.alpha must be greater than 0"),
        (r.SlowMo, {"beta": 1.0}, "SlowMo.beta must be less than 1"),
        (r.SlowMo, {"alpha": 0.0}, "SlowMo.alpha must be greater than 0"),
        (r.DiLoCo, {"momentum": 1.0}, "DiLoCo.momentum must be less than 1"),
        (r.DiLoCo, {"lr": -0.7}, "DiLoCo.lr must be greater than 0"),
        (r.MimeLite, {"momentum": 1.0}, "MimeLite.momentum must be less than 1"),
        (r.Scaffold, {"option": "III"}, "Scaffold.option must be 'I', 'II' or 'fresh'"),
        (r.Scaffold, {"server_lr": 0.0}, "Scaffold.server_lr must be greater than 0"),
        (r.GradAlign, {"beta": -0.1}, "GradAlign.beta must be greater than or equal to 0, got -0.1"),
        (r.FedGA, {"beta": "netral"}, "FedGA.beta must be number or 'neutral', got 'netral'"),
        (r.FedGA, {"beta": 0.1, "weighting": "size"}, "FedGA.weighting must be"),
        (r.SequentialGradAlign, {"beta": True}, "SequentialGradAlign.beta must be number"),
        (r.MajorityVote, {"vote": PLAIN, "lr": 0.0}, "MajorityVote.lr must be"),
        (r.MajorityVote, {"vote": PLAIN, "lr": 0.1, "ties": "up"}, "ties must be 'zero' or 'random'"),
        (r.MajorityVote, {"vote": "Sign", "lr": 0.1}, "MajorityVote.vote must be"),
        (r.Ditto, {"lam": -0.1}, "Ditto.lam must be greater than or equal to 0, got -0.1"),
        (r.PFedMe, {"lam": 0.0}, "PFedMe.lam must be greater than 0"),
        (r.PFedMe, {"inner_steps": 0}, "PFedMe.inner_steps must be greater than or equal to 1"),
        (r.APFL, {"alpha": 1.1}, "APFL.alpha must be less than or equal to 1"),
        (r.QFedAvg, {"q": -1.0}, "QFedAvg.q must be greater than or equal to 0"),
        (r.AgnosticFL, {"lr": 0.0}, "AgnosticFL.lr must be"),
        (r.Robust, {"aggregator": 0.3}, "Robust.aggregator must be Aggregator, got 0.3"),
    ],
)
def test_fields_out_of_range_are_refused(rule, fields, words):
    assert_refused(words, rule, fields)


@pytest.mark.parametrize(
    ("rule", "optimizer", "fields", "words"),
    [
        (r.MimeLite(), MOMENTUM, {"steps": 2}, "on plain SGD, but Local.optimizer is"),
        (r.MimeLite(), ADAM, {"steps": 2}, "on plain SGD, but Local.optimizer is"),
        (r.MimeLite(), rs.optimizers.Adagrad(lr=0.1), {"steps": 2}, "on plain SGD, but Local.optimizer is"),
        (r.FedNova(), ADAM, {"steps": 2}, "for SGD alone, but Local.optimizer is Adam"),
        (r.FedNova(), Signs(lr=0.1), {"steps": 2}, "for SGD alone, but Local.optimizer is Signs"),
        (r.FedNova(), MOMENTUM, {"steps": 2, "keep_state": True}, "Set keep_state=False, or momentum=0"),
        (r.FedNova(mu=20.0), SGD(lr=0.1), {"steps": 2}, "must be below 1, got 2: ... mu below 10"),
        (
            r.Scaffold(),
            MOMENTUM,
            {"steps": 2, "keep_state": True},
            "Use SGD with one rate and keep_state=False",
        ),
        (
            r.Scaffold(),
            SGD(lr=0.1),
            {"steps": 0},
            "got Local.steps=0. Write steps=1 or more, or use option 'I'",
        ),
        (
            ALIGN,
            MOMENTUM,
            {"steps": 1},
            "GradAlign takes one plain gradient step ... would ignore the rest of SGD(",
        ),
        (ALIGN, DECAY, {"steps": 1}, "would ignore the rest of SGD("),
        (VOTE, SGD(lr=1.0), {"steps": 2}, "one gradient a round, but Local has steps=2. Write steps=1"),
        (VOTE, SGD(lr=1.0), {"epochs": 1}, "but Local has epochs=1"),
        (VOTE, MOMENTUM, {"steps": 1}, "keeps state"),
        (VOTE, DECAY, {"steps": 1}, "without weight decay"),
        (r.Ditto(lam=0.1), MOMENTUM, {"steps": 2, "keep_state": True}, "two models ... Set keep_state=False"),
        (r.PFedMe(), MOMENTUM, {"steps": 2, "keep_state": True}, "two models ... Set keep_state=False"),
        (r.APFL(), MOMENTUM, {"steps": 2, "keep_state": True}, "two models ... Set keep_state=False"),
        (r.Ditto(lam=20.0), SGD(lr=0.2), {"steps": 2}, "must be below 2, got 4: ... lam below 10"),
        (r.PFedMe(), SGD(lr=0.2), {"steps": 2}, "must be below 2, got 3: ... lam below 10"),
        (r.PFedMe(), Armijo(lr=1.0), {"steps": 2}, "Armijo needs the loss on a batch"),
        (r.APFL(), Armijo(lr=1.0), {"steps": 2}, "Armijo needs the loss on a batch"),
        (r.QFedAvg(q=1.0), ADAM, {"steps": 2}, "or write QFedAvg.lipschitz"),
        (r.SharedStep(), SGD(lr=0.1), {"steps": 1}, "Local.optimizer is SGD ... Use Armijo"),
        (r.SharedStep(), Armijo(lr=1.0), {"steps": 2}, "got Local.steps=2. Write steps=1"),
        (r.SharedStep(), Armijo(lr=1.0), {"epochs": 1}, "got Local.epochs=1. Write steps=1"),
    ],
)
def test_other_local_training_is_refused(rule, optimizer, fields, words):
    assert_refused(words, digits, {"rule": rule, "local": rs.Local(optimizer=optimizer, **fields)})


@pytest.mark.parametrize(
    ("aggregator", "cohort", "words"),
    [
        (rs.aggregators.Krum(byzantine=5), 11, "Krum.byzantine=5 is 5 of 11 rows"),
        (rs.aggregators.Krum(byzantine=2), 6, "2 f + 3 = 7"),
        (rs.aggregators.TrimmedMean(trim=0.45), 3, "Use at most 1"),
    ],
)
def test_cohorts_that_are_too_small_for_the_aggregator_are_refused(aggregator, cohort, words):
    assert_refused(words, digits, {"rule": r.Robust(aggregator=aggregator), "cohort": cohort})


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"uplink": (rs.compressors.TopK(fraction=0.1),)}, "Simulation.uplink"),
        ({"downlink": rs.compressors.TopK(fraction=0.1)}, "Simulation.downlink"),
        (
            {"devices": rs.Devices(), "waiting": rs.devices.FirstOf(count=3)},
            "Simulation.waiting",
        ),
    ],
)
def test_local_training_refuses_transforms_of_messages(fields, words):
    assert_refused(words, digits, {"rule": r.LocalOnly()} | fields)
