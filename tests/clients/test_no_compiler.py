"""Whether torch.compile works is known on the machine that trains alone."""

import os
import subprocess
import sys
from importlib.util import find_spec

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


TORCH_FIRST = """
import torch
is_triton = lambda: "torch/_native" in torch._C._dispatch_dump("aten::bmm")
before = is_triton()
import raysim
print(before, is_triton())
"""


@pytest.mark.slow
@pytest.mark.skipif(not find_spec("triton"), reason="needs PyPI's torch, which brings Triton")
@pytest.mark.parametrize("asked", [None, "0"])
def test_products_do_not_go_to_triton_even_if_torch_is_imported_first(asked):
    variables = {name: value for name, value in os.environ.items() if name != "TORCH_DISABLE_NATIVE_JIT"}
    variables |= {"TORCH_DISABLE_NATIVE_JIT": asked} if asked else {}
    before, after = subprocess.check_output(
        [sys.executable, "-c", TORCH_FIRST], env=variables, text=True
    ).split()
    if before == "False":
        pytest.skip("this version of torch sends no product to Triton")
    assert after == str(asked == "0")
