"""What reaches a job's other processes from the surroundings of the user's code."""

import pickle
import sys

import pytest
import ray.cloudpickle
import torch

from raysim._actors import transport
from raysim._actors.snapshot import code_snapshot


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["AWS_SECRET_ACCESS_KEY", "AZURE_STORAGE_KEY", "GOOGLE_APPLICATION_CREDENTIALS"]
)
def test_keys_of_clouds_stay_on_this_machine(name, module, monkeypatch):
    monkeypatch.setenv(name, "made-up key")
    monkeypatch.setenv("MY_DECAY", "made-up decay")
    mine = module(f"import os\ndef read(): return os.environ[{name!r}], os.environ['MY_DECAY']")
    with code_snapshot.taken(mine.read):
        sent = ray.cloudpickle.dumps(code_snapshot.attach_job_snapshot(None, on_ray=False))
    assert b"made-up decay" in sent
    assert b"made-up key" not in sent


def test_a_function_may_name_any_backend_of_torch():
    modules = [module for name, module in sys.modules.items() if name.startswith("torch.backends")]
    assert torch.backends.cudnn in modules
    assert pickle.loads(transport.pickle_value(lambda: modules))() == modules
