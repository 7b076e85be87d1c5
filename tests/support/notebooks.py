"""Notebooks as readers run them; ``python -m tests.support.notebooks`` runs the examples and keeps their outputs."""

import os
import tempfile
import time
from pathlib import Path

import nbformat
from jupyter_client.manager import AsyncKernelManager
from jupyter_core.utils import run_sync
from nbclient import NotebookClient
from nbformat.v4 import new_code_cell

ROOT = Path(__file__).parents[2]
NOTEBOOKS = sorted((ROOT / "examples/notebooks").glob("*.ipynb"))


class Kernel:
    """A notebook's kernel, which runs several one after the other; each begins without names."""

    def __init__(self):
        self.manager = AsyncKernelManager(kernel_name="python3")
        run_sync(self.manager.start_kernel)(env=os.environ | {"PYTHONPATH": str(ROOT)})
        self.client = self.manager.blocking_client()
        self.client.start_channels()
        self.client.wait_for_ready(timeout=120)

    def close(self):
        """End it."""
        self.client.stop_channels()
        run_sync(self.manager.shutdown_kernel)(now=True)

    def execute(self, path, folder, more=""):
        """A notebook with its outputs.

        Args:
            path: of the notebook, which is left as it is.
            folder: a current folder for it, where it may write.
            more: code that runs after its last cell.
        """
        self.run(f"%reset -f\nimport os; os.chdir({str(folder)!r}); del os")
        notebook = nbformat.read(path, as_version=4)
        if more:
            notebook.cells.append(new_code_cell(more))
        client = NotebookClient(notebook, km=self.manager, timeout=300)
        try:
            return client.execute()
        finally:
            client.kc.stop_channels()

    def run(self, code, interrupt=lambda content: False):
        """What a cell puts out, as (kind, content); interrupted once, at the first content of which that is asked."""
        asked, found, due = self.client.execute(code), [], time.monotonic() + 120
        while time.monotonic() < due:
            message = self.client.get_iopub_msg(timeout=120)
            if message["parent_header"].get("msg_id") != asked:
                continue
            kind, content = message["msg_type"], message["content"]
            if kind == "status" and content["execution_state"] == "idle":
                return found
            found.append((kind, content))
            if interrupt(content):
                run_sync(self.manager.interrupt_kernel)()
                interrupt = lambda content: False
        raise TimeoutError(found)


def main():
    """Write outputs into all notebooks, without what differs from one run to the next."""
    kernel = Kernel()
    with tempfile.TemporaryDirectory() as folder:
        for path in NOTEBOOKS:
            nbformat.write(_tidied(kernel.execute(path, folder)), path)
        kernel.close()


def _tidied(notebook):
    code = [cell for cell in notebook.cells if cell.cell_type == "code"]
    for number, cell in enumerate(code, 1):
        cell.metadata, cell.execution_count = {}, number
        for output in cell.outputs:
            if output.output_type == "execute_result":
                output.execution_count = number
    notebook.metadata = {
        "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
        "language_info": {"name": "python"},
    }
    return notebook


if __name__ == "__main__":
    main()
