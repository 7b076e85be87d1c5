"""Runs that tests watch and interrupt, and changes of their files."""

import json

import pytest

import raysim as rs
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_folder.writer import write_new_run_files
from tests.coordinator.moody import Moody

URL = "moody://bucket/runs/x"
KEPT = rs.Local(optimizer=rs.optimizers.Adam(lr=0.01), epochs=1, batch_size=8, keep_state=True)
"""Clients keep their optimiser's state, so that checkpoints have rows."""


def watched(sim, place, watch):
    """Run an experiment in this process. ``watch`` gets its events, and ends the run by raising."""
    write_new_run_files(place, sim.to_yaml())
    return drive_run(sim, place, log=EventLog(watch))


def refused(words):
    """Expect a ConfigError whose message matches."""
    return pytest.raises(rs.ConfigError, match=words)


def relent():
    """Let the moody storage accept everything again."""
    Moody.refuse = staticmethod(lambda what, path: None)


def edit(file, change):
    """Change the object in a JSON file by a function."""
    file.write_text(json.dumps(change(json.loads(file.read_text()))))


def without(*names):
    """Return a function that drops fields of an object."""
    return lambda facts: {name: value for name, value in facts.items() if name not in names}


def flip(file, at, bit=0):
    """Flip a bit of a byte."""
    content = bytearray(file.read_bytes())
    content[at] ^= 1 << bit
    file.write_bytes(content)
