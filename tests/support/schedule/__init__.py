"""Chooses the tests that run, by their recorded costs. docs/development.md has the commands.

costs.py      reads and writes costs.tsv, which has the seconds of each case
recording.py  a plug-in of pytest that measures them
tiers.py      fills the budgets of plain ``pytest`` and of a landing, and divides all cases into shards
changes.py    finds the test files that are near a change
sampling.py   samples the cases of large tests
plugin.py     a plug-in that runs a tier or a shard
"""
