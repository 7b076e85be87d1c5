"""Other ways to compute torch's layers: for stacks, padded batches, CPUs and GPUs.

before_dropout.py      features without the dropout before the head
function_overrides.py  replaces some of torch's functions during a call
cuda_to_cpu.py         computes on the CPU what names a GPU
cpu_layers.py          faster ways to compute some layers on a CPU
stacked_functions.py   replacements for functions that ``vmap`` cannot batch
stacked_attention.py   attention for a stack of clients
recurrent.py           recurrent layers on a GPU, and for a stack of clients
"""
