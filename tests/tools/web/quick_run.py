"""Stands in for a run's process: it takes its turn as a run does, and does for a moment what its text says."""

import json
import os
import signal
import sys
import time
from pathlib import Path

from raysim._tools.web.queue.run_process import claim_queued_run


def run(root, command, file, option, folder, quiet):
    assert (command, option, quiet) == ("run", "--folder", "--quiet")
    begin, text, signals = time.monotonic(), Path(file).read_text(), []
    with Path(root, "starts.log").open("a") as log:
        log.write(f"{Path(folder).name}\n")
    if text == "refuse":
        sys.exit("raysim: rounds must be a number.")
    signal.signal(signal.SIGINT, lambda *_: signals.append(time.monotonic()))
    leave = lambda **facts: Path(folder, "run.json").write_text(json.dumps(facts))
    leave(status="running")
    while time.monotonic() < begin + float(text) and not signals:
        time.sleep(0.02)
    time.sleep(0.3 * len(signals))  # for the round in progress, in which another signal may come
    facts = {"threads": os.environ["OMP_NUM_THREADS"], "signals": len(signals)}
    leave(status="stopped" if signals else "finished", span=[begin, time.monotonic()], **facts)


if __name__ == "__main__" and claim_queued_run():
    run(*sys.argv[1:])
