"""The parts of studies: variants of one experiment, each run with several seeds and compared.

variants.py                    reads the YAML block ``study``
built_in_studies.py            the studies that ship with raysim, from rules.yaml and attacks.yaml
execute_compared_runs.py       executes the compared runs, and run_folders.py stores them
build_compared_experiments.py  each variant's runs, with schedules fitted to their length; budgets.py adds the budget
fit_schedules_to_length.py     what depends on a run's length; rounds_within_budget.py finds the length that a budget
                               allows
keep_test_set_unused.py        keeps test examples out of choices; comparable_metrics.py makes metrics mean the same
check_requested_columns.py     finds requested metrics that no run would measure
conditions.py                  conditions and their axes; ablations.py adds ablations and sensitivity
condition_conflicts.py         finds conditions that undo what tells variants apart; condition_error_hints.py explains
                               their errors
pairwise_tests.py              the significance tests, with outcomes_for_tests.py and difference_estimates.py
verdict.py                     their outcome in sentences
study_tables.py                the tables, with table_cells.py, paired_differences.py and caveats.py
study_figures.py               the figures, with curves_and_heat_maps.py, condition_panels.py and colours.py
export_for_paper.py            tables and figures as files for a paper, with protocol_text.py and settings_in_prose.py
study_charts.py                the charts of the report
study_record.py                what the tables need besides metrics; read_stored_study.py reads both from a folder
stored_cells.py                finds the runs of a label, whose folders folder_names.py names
added_metrics.py               measures stored models by metrics that were added since
rerun_table_cell.py            repeats a cell, with the modules of code_archive.py

``tuning/studies`` plans and runs a study, and imports these modules. Sweeps and regimes use some of them too, for
lengths, validation and comparable metrics.
"""
