"""Prediction by the rule (``Rule.predict``), as hooks on an ordinary network, for evaluation and for results."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from raysim._clients.cohort import Cohort
from raysim._clients.neural_network.features_and_head import NO_HEAD
from raysim._core.machine.torch_internals import tree_flatten, tree_unflatten
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.rule import Kept, Rule, has_custom_predict


@dataclass(eq=False)
class RulePredictionHooks:
    """Replaces the logits of one client's network by those of the rule.

    Args:
        rule: a rule that predicts.
        server: the server, with its state.
        kept: reads the client's rows.
        device: of these rows and the server. An evaluation function may have its network on another.
    """

    rule: Rule
    server: Server
    kept: Kept
    device: torch.device | str = "cpu"
    _head: tuple[Tensor, Tensor] | None = None  # inputs and outputs of the last linear layer so far

    def register_hooks(self, module: nn.Module) -> contextlib.ExitStack:
        """Let a network predict in this way, for good or until the returned context ends."""
        hooks = contextlib.ExitStack()
        for layer in module.modules():
            if isinstance(layer, nn.Linear):
                hooks.enter_context(
                    layer.register_forward_hook(self._capture_head_activations, with_kwargs=True)
                )
        hooks.enter_context(module.register_forward_hook(self._replace))
        return hooks

    def _capture_head_activations(
        self, layer: nn.Module, args: tuple[Any, ...], named: dict[str, Any], out: Tensor
    ) -> None:
        self._head = (args[0] if args else named["input"], out)

    def _replace(self, module: nn.Module, args: tuple[Any, ...], returned: Any) -> Any:
        if self._head is None:
            raise ConfigError(NO_HEAD)
        z_BD, head_BK = self._head
        self._head = None
        parts, structure = tree_flatten(returned)
        place = _find_logits_index(parts, z_BD, head_BK)
        out_BK = parts[place]
        here = lambda tensor: tensor.to(self.device, torch.float32)
        scores_BK = self.rule.predict(here(z_BD), here(out_BK), self.server, self.kept)
        if not isinstance(scores_BK, Tensor) or scores_BK.shape != out_BK.shape:
            raise ConfigError(
                f"{type(self.rule).__name__}.predict must return logits in the shape of the model's, "
                f"{list(out_BK.shape)}."
            )
        parts[place] = scores_BK.to(out_BK.device)
        return tree_unflatten(parts, structure)


def _find_logits_index(parts: list[Any], z_BD: Tensor, head_BK: Tensor) -> int:
    """Find the logits among all that a network returns. A softmax may have followed the head."""
    places = [i for i, part in enumerate(parts) if isinstance(part, Tensor) and part is not z_BD]
    if len(places) > 1:
        places = [i for i in places if parts[i].shape == head_BK.shape]
    if len(places) != 1:
        raise ConfigError(
            "This rule predicts in its own way, but it cannot tell which of the model's outputs are the logits. Let "
            "the model return only them."
        )
    return places[0]


def predictions(cohort: Cohort, model: str, rule: Rule, server: Server) -> list[RulePredictionHooks]:
    """Return each client's way to predict; none unless the rule predicts and the model is the clients' "own"."""
    if model != "own" or not has_custom_predict(rule):
        return []

    def kept_by(c: int) -> Kept:
        return lambda name, first: cohort.state.rows(name, first)[c]

    return [RulePredictionHooks(rule, server, kept_by(c), cohort.device) for c in range(len(cohort))]
