"""Whether torch.compile works is known on the machine that trains alone."""

import pytest

import raysim as rs
from raysim._clients.backends import torch_compiled
from tests.support.experiments import digits, same


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")  # torch's compiler warns about itself
def test_a_host_that_cannot_compile_trains_as_stacked(monkeypatch):
    from torch._inductor import config

    monkeypatch.setattr(torch_compiled, "has_compiler", lambda: True)  # the coordinator has one
    run = lambda form: digits(rounds=2, execution=rs.Execution(form=form, block=3)).run(None)
    # monkeypatch would delete these settings afterwards, and later tests would find no compiler.
    broken = config.patch({"cpp.cxx": ("no-such-compiler",), "force_disable_caches": True})
    with broken, pytest.warns(UserWarning, match="no-such-compiler"):
        result = run("compiled")
    assert same(result, run("stacked"))


@pytest.mark.parametrize(("missing", "named"), [("triton", "triton"), ("gcc", "C compiler")])
def test_a_gpu_without_triton_or_a_compiler_is_known_where_it_is(missing, named, monkeypatch):
    monkeypatch.delenv("CC", raising=False)
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None if missing == name else object())
    monkeypatch.setattr("shutil.which", lambda name: None)
    assert named in torch_compiled.missing_triton_message()
