"""What the releases of formats 5 to 9 got wrong in stacks of clients."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from torch import nn

from raysim._core.user_code.names_in_bytecode import names_referenced_by
from raysim._core.user_code.save_and_restore_variables import SavedVariables
from raysim.rules import MOON, FedGen, FedLC, FedMD, FedProto, FedRoD, FjORD, HeteroFL

if TYPE_CHECKING:
    from raysim._exchange.rule import Rule


def format_9_bugs(rule: Rule, module: nn.Module, backend: str) -> Iterator[str]:
    """Yield the faults of an experiment with this rule, network and backend."""
    tables = (layer for layer in module.modules() if isinstance(layer, nn.Embedding))
    is_padded = any(table.padding_idx is not None and table.weight.requires_grad for table in tables)
    if is_padded and backend == "stacked" and _may_define_loss(rule):
        yield "a rule's own loss trained the row of an embedding's padding_idx"


def _may_define_loss(rule: Rule) -> bool:
    functions = SavedVariables(type(rule)).functions
    return isinstance(rule, (FedGen, FedLC, FedMD, FedProto, FedRoD, FjORD, HeteroFL, MOON)) or any(
        "loss" in names_referenced_by(function.__code__).names for function in functions
    )
