"""Small experiments as files, and a folder that commands run in."""

import warnings

THREE_CLIENTS = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
"""
FOUR_OF_TWELVE = """
data: {name: Digits, test: 100}
partition: {name: Dirichlet, clients: 12, alpha: 0.5}
model: {name: MLP, hidden: [8]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
cohort: 4
"""


def work_in(folder, monkeypatch):
    """Let commands run in a folder, on a wide terminal."""
    monkeypatch.chdir(folder)
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setattr(warnings, "formatwarning", warnings.formatwarning)  # main sets its own
