"""Settings for holding out clients' data and evaluating models on it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Literal

from pydantic import Field

from raysim._core.common.auto_values import Auto, auto
from raysim._core.common.common_metric_names import BUILT_IN, USUAL, Mode, metric_of_column
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.plugin import ConfigError, Count, Plugin
from raysim._core.user_training_components import OwnEvaluation, callable_to_component
from raysim._exchange.evaluation.extra_test_sets import TestSet
from raysim._exchange.evaluation.metric_interface import Metrics

Share = Annotated[float, Field(ge=0, lt=1)]
Some = Annotated[float, Field(gt=0, le=1)]
MODELS: tuple[Literal["server", "own", "tuned"], ...] = ("server", "own")


@with_argument_hints
@dataclass(frozen=True, kw_only=True)
class Evaluation(Plugin):
    """Held-out data, and metrics of each client besides the server's.

    By default the global model is measured on the data set's test set, and personal models on clients' own examples.

    The arguments of ``function`` are matched like those of ``Local.train``; on a test set, ``client.id`` is None.
    Changes to the model or to ``client.state`` are discarded. An accuracy must be a fraction. Names lose a leading
    ``test_``, ``val_``, ``valid_`` or ``eval_``, and one that raysim uses gets a prefix, as in ``test_seconds``. If
    ``Loaders`` has no ``test``, the global model's metrics are weighted means over the clients' test data; without
    those too, the function gets None as its loader. If it then fails, and there are validation data or unseen clients,
    only those are evaluated. The function runs with gradients enabled, and with seeded random generators.

    Paper: none.

    Args:
        validation: the share of each client's examples that is held out to choose learning rates, rounds and methods.
            ``val_loss`` and ``val_accuracy`` are those of the global model on all of them. By default it is 0.1 in a
            sweep and with patience, and otherwise 0. A given 0 lets these choose on the test set.
        test: the share of each client's examples that is held out to test each client on its own data. By default it
            is 0.2 for a personalised method and for all that are compared with it, and otherwise 0.
        unseen: the share of clients, drawn once, that never train. They test the global model on new clients. The
            other clients are renumbered in their order.
        models: the models to measure on each client's held-out examples: the "server"'s, the client's "own" if the
            rule keeps one, and the server's as "tuned" by the client's local training. Their metrics begin with these
            words. Those of the last model also begin with ``client_``, to compare methods.
        clients: the clients to measure, as a number or a share, always the same ones; None measures all.
        every: rounds between measurements of clients, which happen at the next evaluation of the global model; None
            measures at every evaluation. Clients are also measured after the last round, and when a budget is nearly
            spent.
        statistics: batch normalisation in the global model uses the clients' running statistics ("averaged"), or
            those of all training examples at that model ("reestimated"), which costs one more pass over them for each
            such layer. Training always goes on with the averaged ones.
        metrics: extra metrics for every model, each computed over all examples at once.
        test_sets: further test sets, on which the global model is measured at every evaluation.
        function: your own ``test(model, loader)``, which then measures every model on every set. It returns a loss,
            (loss, accuracy) or a dictionary of numbers, which become columns. A parameter ``client`` receives the
            client, and ``device`` the model's device.
        better: "max" or "min" for the function's numbers by name, as in {"elbo": "max"}. Losses and accuracies need no
            entry, nor do acc, top1, top5, f1, f1_score, precision, recall, auc, roc_auc, dice, iou, miou, map, psnr,
            ssim, bleu, ndcg, mrr, reward, error, mse, rmse, mae, mape, nll, ppl, bpc, wer, cer and fid.
    """

    validation: Share = auto(0.0)
    test: Share = auto(0.0)
    unseen: Share = 0.0
    models: tuple[Literal["server", "own", "tuned"], ...] = MODELS
    clients: Count | Some | None = None
    every: Count | None = None
    statistics: Literal["averaged", "reestimated"] = "averaged"
    metrics: Metrics = ()
    test_sets: tuple[TestSet, ...] = ()
    function: OwnEvaluation | None = None
    better: dict[str, Literal["min", "max"]] | None = field(default=None, hash=False)

    def __post_init__(self) -> None:
        """Convert the function to a part."""
        object.__setattr__(
            self, "function", callable_to_component(self.function, OwnEvaluation, "Evaluation.function")
        )
        super().__post_init__()

    @property
    def measured(self) -> set[str]:
        """The names of all metrics, which are the suffixes of columns; for a function, those that it may return."""
        of_function = () if self.function is None else (*USUAL, *BUILT_IN, *(self.better or ()))
        return {"loss", "accuracy", *(metric.column for metric in self.metrics), *of_function}

    def direction(self, column: str) -> Mode | None:
        """Return the direction of a column of ``metrics``; or of the function, by ``better`` or by a usual name."""
        if self.function is None:
            return next(
                (each.better for each in self.metrics if f"_{column}".endswith(f"_{each.column}")), None
            )
        given = USUAL | (self.better or {})
        on_sets = (column.removeprefix(each.column("")) for each in self.test_sets)
        return next(
            (given[name] for name in (column, metric_of_column(column), *on_sets) if name in given), None
        )

    def is_tested(self, column: str) -> bool:
        """Return whether a column is measured on test examples, of the data set or of clients."""
        models = tuple(
            f"{model}_{name}" for model in ("client", "server", "own", "tuned") for name in self.measured
        )
        return column in self.measured or column.startswith(models)

    def on_validation(self, column: str) -> str:
        """Return the column that measures the same on validation examples, or the column itself if there is none."""
        whole = self.measured | {f"{model}_{name}" for model in ("own", "tuned") for name in self.measured}
        has_validation = column in whole or column.startswith(
            tuple(f"client_{name}" for name in self.measured)
        )
        return f"val_{column}" if self.validation and has_validation else column

    def check(self) -> None:
        """Require examples to train on and examples to measure with."""
        if self.validation + self.test >= 1:
            raise ConfigError(
                f"Evaluation.validation and test are {self.validation:g} and {self.test:g}, which leaves clients "
                "nothing to train on. Together they must be below 1."
            )
        # The data of a function may bring the clients' tests, and the experiment may still choose a share.
        if self.function is None and not isinstance(self.test, Auto):
            self.require_clients(self.test > 0, self.unseen > 0)
        self._check_user_function_options()

    def _check_user_function_options(self) -> None:
        if self.function is None and self.better:
            raise ConfigError(
                "Evaluation.better is for the numbers of Evaluation.function, and there is none."
            )
        if self.function is not None and self.metrics:
            raise ConfigError(
                "Evaluation.metrics need the network's outputs, which only Evaluation.function sees. Compute them "
                "there, and return them in a dictionary."
            )
        for name, mode in (self.better or {}).items():
            if (USUAL | BUILT_IN).get(name, mode) != mode:
                raise ConfigError(
                    f"Evaluation.better has {name}: {mode}, but tables and figures take {name} the other way. Return "
                    "the number under another name."
                )

    def require_clients(self, tested: bool, unseen: bool) -> None:
        """Refuse settings for measuring clients, unless some have test examples or never train."""
        requested = {"every": self.every, "clients": self.clients, "models": self.models != MODELS}
        if not (tested or unseen) and any(requested.values()):
            first = next(name for name, value in requested.items() if value)
            raise ConfigError(
                f"Evaluation.{first} needs held-out examples of each client, and there are none. Add test=0.2, or "
                f"remove {first}. Under the partition Shared no client has examples of its own, so use IID."
            )
        if not self.models and tested:
            raise ConfigError(
                "Evaluation.models is empty, so Evaluation.test would have no effect. Name at least one model."
            )
