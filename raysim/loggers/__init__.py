"""Loggers: tools that show runs as they progress. To add one, write a file here and add its name below."""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.loggers.logger import Logger
from raysim.loggers.mlflow import MLflow
from raysim.loggers.tensorboard import TensorBoard
from raysim.loggers.wandb import Trackio, WandB

__all__ = ["Logger", "MLflow", "TensorBoard", "Trackio", "WandB"]

add_hints_to_package(__name__)
