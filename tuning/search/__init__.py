"""Chooses the configurations of a sweep without Ray.

declared.py       the fields that an experiment's parts declare worth tuning, and ranges around their values
axes.py           the round values that a search may try, numbered along each space
adaptive.py       the search that widens and narrows its ranges; tuned studies and regimes use it
stages.py         runs it in a sweep
quasi_random.py   draws that cover a cube evenly
"""
