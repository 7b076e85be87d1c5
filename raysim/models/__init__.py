"""Networks, built for the data's input shape and number of outputs. To add one, write a file and add its name here."""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.models.by_client import ByClient
from raysim.models.charlm import CharGRU, CharLSTM
from raysim.models.cnn import CNN, FedCNN
from raysim.models.custom import Custom
from raysim.models.decoder import Decoder
from raysim.models.densenet import DenseNet, DenseNet121
from raysim.models.linear import Linear
from raysim.models.lora import LoRA
from raysim.models.mlp import MLP
from raysim.models.resnet import ResNet
from raysim.models.tabular import Tabular
from raysim.models.text_encoder import TextEncoder
from raysim.models.theory import DeepReLU, TwoLayer
from raysim.models.transformer import Transformer
from raysim.models.widths import Widths

__all__ = [
    "CNN",
    "MLP",
    "ByClient",
    "CharGRU",
    "CharLSTM",
    "Custom",
    "Decoder",
    "DeepReLU",
    "DenseNet",
    "DenseNet121",
    "FedCNN",
    "Linear",
    "LoRA",
    "ResNet",
    "Tabular",
    "TextEncoder",
    "Transformer",
    "TwoLayer",
    "Widths",
]

add_hints_to_package(__name__)
