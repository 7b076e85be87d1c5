"""Lets actors import the modules of the tests."""

import os

from tests.system.gpu.both import ROOT


def shared_modules():
    return {"PYTHONPATH": os.pathsep.join([os.environ["PYTHONPATH"], str(ROOT)])}
