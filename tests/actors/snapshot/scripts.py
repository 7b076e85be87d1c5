"""Runs a script in a Python of its own."""

import os
import subprocess
import sys
from pathlib import Path

MINE = """
import atexit, gzip, logging, multiprocessing, os, subprocess, sys, threading, time
from project import config

LOCK = threading.Lock()
NAME = f"log-{os.getpid()}"
LOG, PACKED = open(f"{NAME}.txt", "a"), gzip.open(f"{NAME}.gz", "at")
atexit.register(lambda: open(f"{NAME}.exit", "w").close())
SCALE = 0

def train(model, loader, lr=0.1):
    from project import late

    if lr == 2:
        raise ValueError("a bad rate")
    if lr == 3:
        sys.exit("my reason")
    forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=(5,))
    forked.start()
    forked.terminate()
    forked.join()
    program = subprocess.Popen(["sleep", "5"])
    program.terminate()
    assert (forked.exitcode, program.wait()) == (-15, -15)
    open(os.devnull)
    for file in (LOG, PACKED, sys.stdout):
        print("trained", file=file)
    logging.info("logged")
    next(model.parameters()).data.mul_(0.9)
    seen = SCALE + config.OPTIONS["a"] + config.Defaults.b + late.C + int(os.getenv("MY_SETTING", 0))
    return {"seen": seen, "rows": len(loader.dataset)}
"""


def python(folder, *arguments):
    (folder / "project").mkdir(exist_ok=True)
    (folder / "project/config.py").write_text("OPTIONS = {'a': 0}\nclass Defaults:\n    b = 0\n")
    (folder / "project/late.py").write_text("C = 0")
    (folder / "mine.py").write_text(MINE)
    path = os.pathsep.join([str(Path(__file__).parents[3]), os.environ["PYTHONPATH"]])
    options = {"cwd": folder, "env": os.environ | {"PYTHONPATH": path}, "capture_output": True, "text": True}
    return subprocess.run([sys.executable, *arguments], check=False, **options)
