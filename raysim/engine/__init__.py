"""Trains blocks of clients as rows of one matrix, with the same bits however clients are spread over hosts.

Rounds and hosts:
    round_plan.py         a round's cohort, its order and its blocks
    host.py               the clients of one process, with their data, network and buffers
    cohort.py             a block of clients, as a rule's client functions see it; client_state.py has its kept rows
    layout.py             which columns of a row are what
    statistics.py         follows the running statistics of batch normalisation in a block
    kinds.py              the networks of several kinds of client
    table.py              rows of which each client receives one
    roster.py             matches clients by name
    work.py               counts computation, for simulated time

Local training:
    execution.py          chooses the form and the block size
    batches.py            the batches of each local step; public_examples.py has the examples that everyone knows
    formulas.py           formulas of optimisers' steps
    step_sizes.py         the size of each local step under a schedule
    terms.py              proximal terms, corrections and pulls that rules add
    rule_loss.py          a loss that a rule gives, and its values for each client
    forms/                the ways to compute it; fused/, own/ and private/ have the details of three of them
"""
