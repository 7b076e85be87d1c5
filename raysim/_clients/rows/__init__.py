"""The rows that clients keep from round to round.

gossip_mixing.py    weighted sums of neighbours' rows, for gossip
sent_updates.py     keeps the updates that clients sent, for ``Simulation.record``
row_store.py        rows that clients keep from round to round; client_kind_store.py joins those of all kinds
personal_layers.py  leaves some layers with each client
"""
