"""Reviews, and a small encoder that classifies them."""

import numpy as np
import pandas as pd
import torch
import transformers
from tokenizers import Tokenizer, models, normalizers, pre_tokenizers, processors

N = 120
MOODS = ["awful", "fine", "great"]
FILLERS = ["the", "film", "was", "and", "so", "none", ",", '"']
rng = np.random.default_rng(0)
MOOD = rng.integers(0, 3, N)
TEXTS = [f"{MOODS[m]} film\n" + " ".join(rng.choice(FILLERS, 3 + int(rng.exponential(6)))) for m in MOOD]
LABELS = np.array(["bad", "so-so", "good"])[MOOD]
USERS = [f"user{i % 4}" for i in range(N)]


def reviews(**columns):
    columns = {"text": TEXTS, "label": LABELS, "user": USERS} | columns
    return pd.DataFrame({name: values for name, values in columns.items() if values is not None})


def write_encoder(folder, family="Bert"):
    words = ["[PAD]", "[CLS]", "[SEP]", "[UNK]", *MOODS, *FILLERS]
    made = Tokenizer(models.WordLevel({word: i for i, word in enumerate(words)}, unk_token="[UNK]"))
    made.normalizer, made.pre_tokenizer = normalizers.Lowercase(), pre_tokenizers.Whitespace()
    made.post_processor = processors.TemplateProcessing(
        single="[CLS] $A [SEP]", special_tokens=[("[CLS]", 1), ("[SEP]", 2)]
    )
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=made,
        pad_token="[PAD]",
        unk_token="[UNK]",
        model_input_names=["input_ids", "attention_mask"],
    ).save_pretrained(folder)
    sizes = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}
    config = getattr(transformers, f"{family}Config")(
        vocab_size=len(words), max_position_embeddings=64, pad_token_id=0, initializer_range=0.2, **sizes
    )
    with torch.random.fork_rng():
        torch.manual_seed(0)
        transformers.AutoModel.from_config(config).save_pretrained(folder)
    return str(folder)
