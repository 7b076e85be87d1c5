"""Metrics besides loss and accuracy. To add one, write a file here and add its name below."""

from raysim._core.common.name_hints import add_hints_to_package
from raysim._exchange.evaluation.metric_interface import Metric
from raysim.metrics.classification import BalancedAccuracy, MacroF1, TopKAccuracy
from raysim.metrics.function_metric import OwnMetric
from raysim.metrics.probabilities import CalibrationError, Perplexity
from raysim.metrics.ranking import AUROC, AveragePrecision
from raysim.metrics.regression import R2, MeanAbsoluteError

__all__ = [
    "AUROC",
    "R2",
    "AveragePrecision",
    "BalancedAccuracy",
    "CalibrationError",
    "MacroF1",
    "MeanAbsoluteError",
    "Metric",
    "OwnMetric",
    "Perplexity",
    "TopKAccuracy",
]

add_hints_to_package(__name__)
