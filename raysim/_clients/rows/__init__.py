"""Per-client state that persists across rounds, stored as named tensors with a row for each client.

client_state_store.py  stores the rows by client id; client_kind_store.py joins the stores of all kinds of client
elementwise.py         elementwise arithmetic on rows, without copying them out of the store
gossip_mixing.py       weighted sums of neighbours' rows, for gossip
neighbour_rows.py      gives each client the individual rows of its neighbours
personal_layers.py     layers that stay with each client and are never averaged
recorded_updates.py    holds the updates that clients sent, for ``Simulation.record``
"""
