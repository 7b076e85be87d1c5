"""What a sweep gives to Ray Tune, driven without Ray; and Ctrl-C at an exact point of a trial inside Ray."""

import contextlib
import json
import signal
from unittest import mock

from tests.tuning.parts import defined
from tuning.ray_tune import adaptive_searcher, runner
from tuning.ray_tune.result_callbacks import Sink
from tuning.ray_tune.trainable import SweepTrial
from tuning.storage.write_sweep_yaml import to_yaml
from tuning.sweeps.definition import SweepDefinition
from tuning.vectorised.eligibility import split_groups_for_processes


def trial_of(p, point, **setup):
    """A trial without Ray Tune around it."""
    trial = SweepTrial.__new__(SweepTrial)
    trial.setup({"point": point}, definition=p, **setup)
    return trial


def results(definition, number=0, **setup):
    """All that the trial of one configuration reports to Ray Tune."""
    point = {"trial": number, "seeds": ",".join(map(str, definition.seeds))}
    trial = trial_of(definition, point | definition.initial_points[number], **setup)
    steps = [trial.step()]
    while not steps[-1]["done"]:
        steps.append(trial.step())
    trial.cleanup()
    return steps


def judged(result):
    """The values that schedulers hear in such a result, by round."""
    return dict(json.loads(result["judged"]))


def decisions(definition, *curves):
    """What the sweep's scheduler answers to trials that report these values of rounds 1, 2, ..., one after the other.

    Negative values are of rounds whose result the scheduler never got.
    """
    scheduler, answers = runner._build_scheduler(definition), []
    scheduler.set_search_properties("objective", "min")
    for number, values in enumerate(curves):
        trial = type("Trial", (), {"trial_id": str(number), "status": "PENDING"})()
        scheduler.on_trial_add(None, trial)
        pairs = [[r, abs(value)] for r, value in enumerate(values, 1)]
        reports = [{"round": r, "judged": json.dumps(pairs[:r])} for r, v in enumerate(values, 1) if v > 0]
        answers.append([scheduler.on_trial_result(None, trial, report) for report in reports])
    return answers


def order_of_trials(path, values, ended=(), **options):
    """The values of a grid in the order in which Ray Tune gets them."""
    return [unit[path] for unit in runner._initial_trial_configs(defined({path: values}, **options), ended)]


def explored(definition, point, times):
    """What population-based training makes of this point in its first replacements."""
    explore = runner.Explorer(definition, definition.scheduler)
    return [explore({"point": dict(point)})["point"] for _ in range(times)]


def trials_by_process(sizes, processes):
    """The numbers of the trials that each process gets, if stacks have these sizes."""
    stacks = [range(sum(sizes[:i]), sum(sizes[: i + 1])) for i in range(len(sizes))]
    return [list(piece) for piece in split_groups_for_processes(stacks, processes)]


def points_after_storing(definition):
    """The configurations of a sweep that is read back from its sweep.yaml."""
    return SweepDefinition.from_yaml(to_yaml(definition)).initial_points


def wait_for_no_restart(monkeypatch):
    """A restored ``AdaptiveSearcher`` gives up at once on the trials that have not reported again."""
    monkeypatch.setattr(adaptive_searcher, "RESTART_SECONDS", 0)


@contextlib.contextmanager
def ctrl_c_after(last_round, counts=lambda point: True):
    """Press Ctrl-C once, when a trial that counts reports this round. Yields the rounds that such trials report."""
    rounds = []

    def interrupt(self, trial, result, take=Sink.take):
        take(self, trial, result)
        if counts(trial.config["point"]):
            rounds.append(result["round"])
            if rounds[-1] == last_round and rounds.count(last_round) == 1:
                signal.raise_signal(signal.SIGINT)

    with mock.patch.object(Sink, "take", interrupt):
        yield rounds
