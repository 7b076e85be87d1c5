"""Edits a study's files and runs its command."""

import contextlib
import io

from raysim._core.user_code.import_paths import snapshot_user_imports
from raysim._tools.cli import app

RULE = """
from raysim.parts import Rule, local_update
from loop_helpers.numbers import SHARE

class Mine(Rule):
    def round(self, clients, server):
        return server.at(server.x_P + SHARE * clients.mean(local_update, server.x_P))
"""


def command(*words):
    forget = snapshot_user_imports()
    try:
        with contextlib.redirect_stdout(io.StringIO()) as out:
            code = app(list(map(str, words)), standalone_mode=False)
    finally:
        forget()
    return code or 0, out.getvalue()


def edit(folder, share):
    (folder / "loop_helpers").mkdir(parents=True, exist_ok=True)
    (folder / "loop_helpers" / "numbers.py").write_text(f"SHARE = {share}\n")
    (folder / "loop_rules.py").write_text(RULE)
