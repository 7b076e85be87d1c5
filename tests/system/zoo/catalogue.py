"""The programs in ``programs/``: how their authors would call them, and what their results mean.

Each file has ``Net``, ``train``, ``test`` and, if it needs data, ``load_data(site, size)``. None knows of raysim. If
one fails, mend raysim and leave the program as it is.
"""

import importlib
from dataclasses import dataclass

SIZES = (9, 10, 13)
TEST_SIZES = (8, 6, 9)


@dataclass(frozen=True)
class Program:
    """A file, the patterns of its personal tensors, and the arguments and results of its functions in their order."""

    name: str
    keep: str
    train_takes: str = "model loader"
    train_returns: str = "loss"
    test_takes: str = "model loader"
    test_returns: str = "loss"

    @property
    def code(self):
        return importlib.import_module(f"tests.system.zoo.programs.{self.name}")

    def loaders(self):
        """New loaders: one for the server's test, and lists with one for each client."""
        if not hasattr(self.code, "load_data"):
            return {}
        load = self.code.load_data
        loaders = {
            "train": [load(site, size) for site, size in enumerate(SIZES)],
            "test": load(10, 8),
            "client_tests": [load(site, size) for site, size in enumerate(TEST_SIZES, 20)],
        }
        if "validation" in self.train_takes:
            loaders["validation"] = [load(site, size) for site, size in enumerate(TEST_SIZES, 30)]
        return loaders


ON_DEVICE = "model loader device"
VALIDATED = "model loader validation"
PAIR = "loss accuracy"
PROGRAMS = {
    program.name: program
    for program in (
        Program("bert", "classifier.*", train_returns="nothing", test_takes=ON_DEVICE, test_returns=PAIR),
        Program("detection", "roi_heads.*", ON_DEVICE, "named", test_returns="named"),
        Program("diffusion", "time.*"),
        Program("dqn", "2.*", "model client", "named", "model", "named"),
        Program("fine_tuning", "head.*", "model loader client", test_returns="named"),
        Program("fno", "spectral.*"),
        Program("forecast", "2.*", VALIDATED, "weights"),
        Program("gan", "critic.*", train_returns="named", test_returns="named"),
        Program("lit_autoencoder", "decoder.*", VALIDATED, "named", test_returns="named"),
        Program("lora", "*lora_B*", test_returns="named"),
        Program("maml", "2.*"),
        Program("mean_teacher", "teacher.*", train_returns="weights loss", test_returns=PAIR),
        Program("molecules", "readout.*", test_returns="named"),
        Program("multilabel", "module.2.*", train_returns="weights examples named", test_returns="named"),
        Program("pinn", "2.*"),
        Program("pruned", "0.*", test_returns="named"),
        Program("qat", "fc.*", ON_DEVICE, test_returns=PAIR),
        Program("recommender", "users.*", train_returns="named", test_returns="named"),
        Program("reinforce", "critic.*", "model", "named", "model", "named"),
        Program("segmentation", "norm.*", "model device loader", test_returns="named"),
        Program("sentiment", "fc.*", "loader model", PAIR, "loader model", PAIR),
        Program("simclr", "encoder.1.*"),
        Program("speech", "0.*", train_returns="model"),
        Program("swa", "4.*", ON_DEVICE, "averaged loss", ON_DEVICE, "named"),
        Program("triplets", "2.*"),
        Program("vae", "decoder.*", ON_DEVICE, test_takes=ON_DEVICE),
        Program("vq_vae", "codebook", train_returns="named"),
        Program("word_model", "rnn.*", train_returns="nothing", test_returns="named"),
    )
}
