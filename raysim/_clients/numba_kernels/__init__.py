"""Loops compiled by Numba, which train small networks for the backend ``fused`` and read rows of files.

training.py                       all local steps of some clients, their forward passes alone, or the sum of their
                                  gradients; optimizer_steps.py takes a step of an optimiser
full_gradient_optimizer_steps.py  the same for steps with clipping, several batches or settings by layer
forward_backward.py               the forward and backward pass through the stages of a network; losses.py comes between
                                  them
network_program.py                turns the stages of ``_clients/neural_network/tracing/layer_descriptions.py`` into
                                  records and memory, with program_builder.py
factored_first_layer.py           sums updates without copies of a wide first layer, by factored_first_layer_loops.py;
                                  gather_distinct_examples.py copies and multiplies the examples for it, and
                                  sparse_inputs.py skips those inputs that are mostly the same
layers/                           each kind of stage: a function that adds it to a program, and its two kernels

tiled_matmul.py                   small matrix products with a fixed order of summation, and prefetching
array_views.py                    addresses, views and copies
exp_and_log.py                    exp and log with the same bits on every CPU
elementwise_and_topk.py           elementwise arithmetic and top-k on clients' parameter vectors
read_file_rows.py                 reads rows of a file
compile.py                        decorators that compile once per machine; cache_folder.py locates Numba's cache

A new layer is an entry in ``tracing/supported_functions.py``. An activation also needs ``layers/activations.py``.
"""
