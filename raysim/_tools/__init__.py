"""The command line, and the tools behind its commands.

cli/                the commands and their options
new_experiment/     ``raysim new``: proposes a first experiment for a user's data
describe/           ``raysim describe``, and the generated reference
doctor/             ``raysim doctor``: checks a machine or a cluster
planning/           ``raysim plan``: predicts time, memory and traffic
bench/              ``raysim bench``: benchmarks
submit/             ``raysim submit``: runs as jobs on a Ray cluster
web/                ``raysim serve`` and ``raysim report``: runs in a browser
check.py            ``raysim.check``: tests invariants on an experiment with user-defined components
open_job_folder.py  reads the report in the folder of a study, a sweep or a search of regimes
"""
