"""Plans and runs studies, which may begin with a sweep. Their runs, tests and reports are in ``raysim/_jobs/study``.

study.py              the public class
plan.py               the frozen plan, with a cell for each label; planning.py makes it from settings and folder
running.py            runs a plan, or reads its runs; looks.py goes on until the answer is clear
results.py            a plan with its runs, and the record of both that the folder keeps
study_views.py        tables, figures and files of a study or its folder; study_report.py builds the report
set_variant_aside.py  repeats one variant; remove_study.py repeats all
"""
