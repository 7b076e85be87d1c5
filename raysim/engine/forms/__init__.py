"""Execution forms: one class for each way to compute local training. Their results agree within rounding.

form.py      the interface, and the common path of training; gradients.py is its half that steps use
step.py      one local step; accumulation.py takes its examples in several batches
loop.py      one client after another, by autograd; client_batches.py has its batches, pieces.py its steps
stacked.py   all clients at once, by ``vmap``; stacked_loss.py does so for a rule's loss
inplace.py   chains of linear layers, with gradients written directly into parameters or momentum
fused.py     small networks, client by client, in the Numba loops of ``engine/fused``
compiled.py  all clients at once, compiled by ``torch.compile``
private.py   DP-SGD: noise, and clipped gradients of single examples (``engine/private``)
own.py       one client after another, by the user's torch optimiser or training function (``engine/own``)
plain.py     the same form for raysim's optimisers, if a network needs plain copies

``engine/execution.py`` chooses the form.
"""

from raysim.engine.forms.compiled import Compiled
from raysim.engine.forms.form import Form
from raysim.engine.forms.fused import Fused
from raysim.engine.forms.inplace import InPlace
from raysim.engine.forms.loop import Loop
from raysim.engine.forms.own import Own
from raysim.engine.forms.plain import Plain
from raysim.engine.forms.private import Private
from raysim.engine.forms.stacked import Stacked

FORMS: dict[str, type[Form]] = {
    "loop": Loop,
    "stacked": Stacked,
    "inplace": InPlace,
    "fused": Fused,
    "compiled": Compiled,
    "private": Private,
}
"""The forms by their names in ``Execution.form``. ``Local`` decides on ``Private``. "own" is ``Own`` or ``Plain``."""

__all__ = ["FORMS", "Compiled", "Form", "Fused", "InPlace", "Loop", "Own", "Plain", "Private", "Stacked"]
