"""Checks a user's network, and calls it as a function of parameters, inputs and a random key.

``prepare`` in _coordinator/prepare.py has the order: ``Simulation.initial_model`` builds and copies the network,
``check_and_wrap_network`` checks it, and ``choose_execution`` picks a backend. _clients/worker.py makes the copy that
trains, and _coordinator/audit compares it with PyTorch. A network that fails a check trains in ordinary module copies
(user_training/stateful_networks.py). A *row* is one client's flat parameter vector.

Checks before a run:
    copy_network.py                copies the network, or rejects one that cannot train as a row
    gradient_hooks.py              hooks on gradients, which torch does not copy
    pickle_parametrized_layers.py  pickles layers with parametrisations
    train_eval_modes.py            which layers stay in evaluation mode, and what a change of mode does
    checks/                        checks of a user's network before a run

Calling the network:
    functional_call.py             NetworkFunction: the network as a pure function, which the backends call
    features_and_head.py           Net: one client's network for a rule's functions, with its features and its head
    logits_detection.py            whether outputs are logits or probabilities
    layers/                        other ways to compute torch's layers: for vmap, padded batches, CPUs and GPUs
    per_example_gradients.py       each example's gradient, from one backward pass for a batch
    stacked_minibatch.py           the minibatches of clients that take a step together
    pack_multiple_inputs.py        packs several inputs into one row per example
    keyed_random_functions.py      dropout and torch.rand, drawn from the client's key
    dropout_keys.py                draws dropout masks and augmentations for many steps at once on a GPU
    batch_norm_buffers.py          batch normalisation
    buffers_and_frozen_weights.py  buffers and frozen parameters that the user's training code changes

Networks that train without autograd:
    linear_chain_training.py       forward and backward pass of chains of linear layers
    tracing/                       finds the stages of a network, which the backend ``fused`` trains

Utilities:
    export.py                      saves a network as weights, or as a program that runs without raysim
    export_check.py                compares a saved network, loaded by its reader, with the trained one
    find_hidden_matrices.py        finds the weight matrices other than embeddings and the output layer
    array_to_tensor.py             converts arrays to tensors
    torch_generator.py             locks and seeds torch's global generator
"""
