"""Tokenizers convert texts to tokens. To add one, write a file here and add its name below."""

from raysim._core.common.name_hints import add_hints_to_package
from raysim.data.tokenizers.pieces import Characters, Words
from raysim.data.tokenizers.pretrained import AnyTokenizer, Pretrained
from raysim.data.tokenizers.tokenizer import Tokenizer, Vocabulary
from raysim.data.tokenizers.utf8 import Bytes

__all__ = ["AnyTokenizer", "Bytes", "Characters", "Pretrained", "Tokenizer", "Vocabulary", "Words"]

add_hints_to_package(__name__)
