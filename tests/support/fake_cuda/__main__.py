"""``python -m tests.support.fake_cuda raysim run FILE placement.device=cuda`` runs a command with a rehearsed GPU."""

import os
import sys
from pathlib import Path

from tests.support.fake_cuda import GPUS, environment

if len(sys.argv) < 2:
    sys.exit(__doc__)
own = {"PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])}
os.execvpe(sys.argv[1], sys.argv[1:], os.environ | own | environment(os.environ.get(GPUS, 1)))
