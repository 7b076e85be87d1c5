"""Other ways to compute torch's layers: under ``vmap``, for padded batches, and on CPUs and GPUs.

values_before_dropout.py  features without the dropout before the head
function_overrides.py     replaces some of torch's functions during a call
cuda_to_cpu.py            runs code on the CPU although it names a GPU
fast_cpu_layers.py        faster ways to compute some layers on a CPU
clients_as_channels.py    convolutions, normalisation and pooling of a stack, as those of one wide network
masked_batch_norm.py      batch normalisation that ignores padding
vmap_replacements.py      replacements for functions that ``vmap`` cannot batch
vmap_attention.py         attention, vectorised over clients
recurrent.py              recurrent layers on a GPU, and vectorised over clients
"""
