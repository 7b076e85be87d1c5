"""Checks a user's network, and calls it as a function of parameters, inputs and a random key.

``prepare`` in runtime/prepare.py has the order: ``Simulation.initial_model`` builds and copies the network,
``prove_network`` checks it, and ``choose_execution`` picks a form. engine/host.py makes the copy that trains, and
runtime/audit holds it to PyTorch. A network that fails a check trains in plain copies (engine/own/plain_network.py).

Checks before a run:
    copying.py               copies the network, or refuses one that cannot train as a row
    gradient_hooks.py        hooks on gradients, which torch does not copy
    parametrized.py          pickles layers with parametrisations
    modes.py                 which layers stay in evaluation mode, and what a change of mode does
    proof.py                 runs all checks on a few examples
    outputs.py               finds the scores, and checks that they fit the targets
    own_loss.py              checks networks that compute their own loss
    purity.py                checks that outputs depend only on parameters, inputs and key
    plain_steps.py           calls the user's own module as it is, for comparison
    errors.py                finds the layer that causes an error, and gives advice

Calling the network:
    function.py              NetworkFunction: the network as a pure function, which the engine calls
    view.py                  Net: one client's network for a rule's functions, with its features and its head
    scores.py                whether outputs are logits or probabilities
    undropped.py             features without the dropout before the head
    example_gradients.py     each example's gradient, from one backward pass for a batch
    batch.py                 one batch for each client of a stack
    packed_inputs.py         packs several inputs into one row per example
    torch_functions.py       replaces some of torch's functions during a call
    without_gpu.py           computes on the CPU what names a GPU
    random_functions.py      dropout and torch.rand, drawn from the client's key
    running_statistics.py    batch normalisation; masked_normalisation.py makes it ignore padding
    shared_state.py          buffers and frozen parameters that the user's training code changes
    cpu_layers.py            faster ways to compute some layers on a CPU
    stacked_functions.py     replacements for functions that ``vmap`` cannot batch
    stacked_attention.py     attention for a stack of clients
    recurrent.py             recurrent layers on a GPU, and for a stack of clients

Networks that train without autograd:
    chain.py                 forward and backward pass of chains of linear layers
    stages.py                the layers that compiled loops train, as sizes and positions
    stage_table.py           the table of torch's functions that have a stage
    recording.py             finds a network's stages by calling it, or names the layer that has none
    recorded_weights.py      the parameters and constants that they read

Utilities:
    export.py                saves a network as weights, or as a program that runs without raysim
    read_back.py             compares a saved network, loaded by its reader, with the trained one
    tensors.py               converts arrays to tensors
    torch_generator.py       locks and seeds torch's global generator
"""
