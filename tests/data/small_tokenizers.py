"""A small tokenizer of Hugging Face."""

from tokenizers import Tokenizer, models, pre_tokenizers, processors


def small():
    """A pretrained tokenizer that adds special tokens around a text."""
    words = ["[PAD]", "[CLS]", "[SEP]", "[UNK]", "the", "cat", "dog"]
    made = Tokenizer(models.WordLevel({word: i for i, word in enumerate(words)}, unk_token="[UNK]"))
    made.pre_tokenizer = pre_tokenizers.Whitespace()
    made.post_processor = processors.TemplateProcessing(
        single="[CLS] $A [SEP]", special_tokens=[("[CLS]", 1), ("[SEP]", 2)]
    )
    return made
