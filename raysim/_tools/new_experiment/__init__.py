"""Propose a first experiment for a user's data.

- ``proposing``: tells the kinds of data apart; start here.
- ``tables``: an experiment for a table. ``table_files`` finds its files, ``column_survey`` reads its columns, and
  ``column_roles`` guesses what each is for. ``texts`` adds what a column of free text needs.
- ``images``: an experiment for folders of images; ``leaf``: for a data set of LEAF.
- ``language_model``: a language model for documents or tokens.
- ``known_datasets``: MNIST and CIFAR as they were downloaded, and files of tokens.
- ``name_heuristics``: what the names of columns, files and folders say.
- ``draft``: the experiment's file, and the report of what was chosen.
"""
