"""Trains blocks of clients as rows of one matrix, with the same bits however clients are spread over hosts.

Rounds and hosts:
    round_plan.py         a round's cohort, its order and its blocks; blocks.py chooses the block size
    host.py               the clients of one process, with their data, network and buffers
    cohort.py             a block of clients, as a rule's client functions see it
    layout.py             which columns of a row are what; personal_layers.py leaves some with each client
    statistics.py         follows the running statistics of batch normalisation in a block
    kinds.py              the networks of several kinds of client; kind_rows.py joins the rows that they keep
    table.py              rows of which each client receives one
    mixing.py             weighted sums of neighbours' rows, for gossip
    global_generators.py  seeds the random generators from which users' own parts may draw
    phases.py             trainings of some layers, of another length, or on other examples
    passes.py             forward passes that rules ask for
    work.py               counts computation, for simulated time
    sent_updates.py       keeps the updates that clients sent, for ``Simulation.record``

Local training:
    local_training.py     a request to train: start, steps and result; single_steps.py runs one step at a time
    execution.py          chooses the form and the block size; agreement.py checks that a network can be stacked
    fused_choice.py       decides whether the compiled loops are the fastest form
    forms/                the ways to compute local training: loop, stacked, inplace, fused, compiled
    fused/                the Numba loops of the form ``fused``
    private/              batches, clipping and noise of the form ``private``, DP-SGD
    formulas.py           formulas of optimisers' steps
    step_sizes.py         the size of each local step under a schedule
    by_layer.py           settings by layer, as one optimiser
    terms.py              proximal terms, corrections and pulls that rules add
    rule_loss.py          a loss that a rule gives, and its values for each client
    per_row.py            hyper-parameters that differ between rows; arithmetic.py computes with them

Data and state:
    batches.py            the batches of each local step
    examples_on_disk.py   streams examples from a file or from host memory
    file_array.py         an array that stays in a file; row_file.py reads its rows
    stored_order.py       each client's place in its examples, if its steps go on across rounds
    computed_order.py     random orders that are too long to store, or that last across rounds
    measured_sets.py      test and held-out sets; public_examples.py has those that everyone knows
    roster.py             matches clients by name
    row_store.py          rows that clients keep from round to round; client_state.py is a block's view of them

Memory and machine:
    stacks.py             splits work into stacks that fit into memory; stack_sizes.py measures their size on a GPU
    memory.py             refuses experiments that cannot fit; gpu_memory.py limits and measures GPU memory
    network_size.py       counts a large network's parameters before it is built
    alignment.py          aligns rows in memory
    allocator.py          makes glibc reuse freed memory
    gpu_choice.py         decides whether a GPU is worthwhile; flop_formulas.py sizes the operations that it counts
    steppers.py           the server's step on several cores or a GPU; server_on_device.py is what stays there
    kernels.py            records the processor, GPU and libraries
    threads.py            sets the number of threads; torch_defaults.py sets torch's default dtype, device and mode
"""
