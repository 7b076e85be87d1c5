"""The experiment that ``raysim new`` proposes."""

from raysim._experiment.experiment_file import read_file
from raysim._tools.new_experiment.proposing import propose


def proposed(path):
    """The experiment proposed for data, with its data loaded."""
    file = path.parent / "experiment.yaml"
    file.write_text(propose(path, path.parent).text(file.name), encoding="utf-8")
    simulation = read_file(file)
    dataset, shards = simulation.load()
    return simulation, dataset, shards
