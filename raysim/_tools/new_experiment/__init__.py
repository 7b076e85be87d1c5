"""Propose a first experiment for a user's data.

- ``proposing``: tells the kinds of data apart; start here.
- ``propose_for_tables``: an experiment for a table. ``find_train_and_test_files`` finds its files, ``column_survey``
  reads its columns, and ``column_roles`` guesses what each is for.
- ``propose_for_text_columns``: what a column of free text needs.
- ``propose_for_images``, ``propose_for_leaf``: an experiment for folders of images, and for a data set of LEAF.
- ``propose_language_model``: a language model for documents or tokens.
- ``recognise_known_datasets``: MNIST and CIFAR as they were downloaded, and files of tokens.
- ``name_heuristics``: what the names of columns, files and folders say.
- ``commented_yaml``: the experiment's file, and the report of what was chosen.
"""
