"""Runs in a browser: ``raysim serve`` and ``raysim report``. There is no database, only the folder of runs.

page_server.py       starts and stops the server
request_security.py  checks of every request: host, origin, token, size
server_state.py      what all routes share
run_routes.py        the table, live, and curves; index/ keeps the runs in memory
job_routes.py        the reports of studies, sweeps and regimes, which assets/job.js draws
figure_routes.py     figures and tables, drawn by draw_figures.py in another process
queue/               runs that are started from the page
cluster_routes.py    jobs and nodes of a Ray cluster, through cluster_connection.py and cluster_actions.py
helper_process.py    the subprocess in which figures are drawn and cluster calls are made
safe_paths.py        paths from browsers, which must stay below the served folder
standalone_html.py   the page as one file
assets/              the page: JavaScript modules without a build step, served as written
assets/vendor/       its libraries preact, htm and uPlot, fetched by ``python -m tests.tools.web.vendored``

To add a column to the table of runs, see ``columns`` in assets/table.js.
"""
