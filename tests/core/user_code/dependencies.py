"""Ways in which code can depend on a value or on other code, as projects on disk.

Each is a package with ``helpers.py`` and ``way.py``, whose function ``value()`` returns the number that stands for
``NUMBER``. ``setter`` is how a program would change that to ``new`` without editing a file.
"""

import importlib
import os
import sys
from pathlib import Path
from typing import NamedTuple

FUNCTION = "def get():\n    return NUMBER"
CONSTANT = "RATE = NUMBER"
SET_RATE = "helpers.RATE = new"


class Way(NamedTuple):
    helpers: str
    imports: str
    body: str
    setter: str = ""
    named: str = "helpers"  # in a refusal


def imported(helpers, expression, setter=""):
    return Way(helpers, "import PKG.helpers", f"return {expression.replace('H.', 'PKG.helpers.')}", setter)


def environment(expression, imports="import os"):
    return Way(
        "", imports, f"return float({expression})", "os.environ['PKG_RATE'.upper()] = str(new)", "_RATE"
    )


WAYS = {
    "name": Way(FUNCTION, "from PKG.helpers import get", "return get()"),
    "alias": Way(FUNCTION, "import PKG.helpers as h", "return h.get()"),
    "relative": Way(CONSTANT, "from . import helpers", "return helpers.RATE", SET_RATE),
    "star": Way(FUNCTION, "from .helpers import *", "return get()"),
    "dotted_function": imported(FUNCTION, "H.get()"),
    "dotted_constant": imported(CONSTANT, "H.RATE", SET_RATE),
    "late_name": Way(FUNCTION, "", "from PKG.helpers import get as find; return find()"),
    "late_dotted": Way(CONSTANT, "", "import PKG.helpers; return PKG.helpers.RATE", SET_RATE),
    "late_alias": Way(CONSTANT, "", "import PKG.helpers as h; return h.RATE", SET_RATE),
    "late_relative": Way(
        CONSTANT, "", "from . import helpers; return [helpers.RATE for _ in 'a'][0]", SET_RATE
    ),
    "getattr": Way(
        CONSTANT, "from . import helpers\nKEY = 'ETAR'", "return getattr(helpers, KEY[::-1])", SET_RATE
    ),
    "dict_of_module": Way(FUNCTION, "from . import helpers", "return helpers.__dict__['g' + str('et')]()"),
    "vars": Way(CONSTANT, "from . import helpers", "return vars(helpers)['RATE']", SET_RATE),
    "globals": imported(f"{CONSTANT}\ndef get():\n    return globals()['rate'.upper()]", "H.get()", SET_RATE),
    "eval": imported(f"{CONSTANT}\ndef get():\n    return eval('RATE')", "H.get()", SET_RATE),
    "import_module": Way(
        CONSTANT, "import importlib", "return importlib.import_module('PKG.helpers').RATE", SET_RATE
    ),
    "joined_import": Way(
        CONSTANT,
        "import importlib\nNAME = 'helpers'",
        "return importlib.import_module(f'PKG.{NAME}').RATE",
        SET_RATE,
    ),
    "computed_import": Way(
        FUNCTION, "import importlib", "return importlib.import_module('PKG.' + 'srepleh'[::-1]).get()"
    ),
    "sys_modules": Way(
        CONSTANT, "import sys, PKG.helpers", "return sys.modules['PKG.helpers'].RATE", SET_RATE
    ),
    "module_in_list": Way(CONSTANT, "from . import helpers\nALL = [helpers]", "return ALL[0].RATE", SET_RATE),
    "module_in_closure": Way(
        CONSTANT, "from . import helpers\nget = (lambda m: lambda: m.RATE)(helpers)", "return get()", SET_RATE
    ),
    "module_as_default": Way(
        CONSTANT, "from . import helpers\nget = lambda m=helpers: m.RATE", "return get()", SET_RATE
    ),
    "module_getattr": imported(
        "def __getattr__(name):\n    return {'RATE': NUMBER}.get(name) or getattr(0, name)", "H.RATE"
    ),
    "nested_dict": imported("CONFIG = {'a': [NUMBER]}", "H.CONFIG['a'][0]", "helpers.CONFIG['a'][0] = new"),
    "dataclass": imported(
        "import dataclasses\n@dataclasses.dataclass\nclass Config:\n    rate: float = NUMBER\nCONFIG = Config()",
        "H.CONFIG.rate",
        "helpers.CONFIG.rate = new",
    ),
    "namespace": imported(
        "import argparse\nARGS = argparse.Namespace(rate=NUMBER)", "H.ARGS.rate", "helpers.ARGS.rate = new"
    ),
    "class_attribute": imported(
        "class A:\n    rate = NUMBER\nclass B(A): pass", "H.B.rate", "helpers.A.rate = new"
    ),
    "slots": imported(
        "class A:\n    __slots__ = 'rate'\nIT = A()\nIT.rate = NUMBER", "H.IT.rate", "helpers.IT.rate = new"
    ),
    "property": imported("class A:\n    @property\n    def rate(self):\n        return NUMBER", "H.A().rate"),
    "cached_property": imported(
        "import functools\nclass A:\n    @functools.cached_property\n    def rate(self):\n        return NUMBER",
        "H.A().rate",
    ),
    "metaclass": imported(
        "class M(type):\n    def get(cls):\n        return NUMBER\nclass A(metaclass=M): pass", "H.A.get()"
    ),
    "function_attribute": imported(
        "def get():\n    return get.rate\nget.rate = NUMBER", "H.get()", "helpers.get.rate = new"
    ),
    "default_argument": imported(
        "def get(rate=NUMBER):\n    return rate", "H.get()", "helpers.get.__defaults__ = (new,)"
    ),
    "cache": imported(f"import functools\n@functools.cache\n{FUNCTION}", "H.get()"),
    "decorator_of_torch": imported(f"import torch\n@torch.no_grad()\n{FUNCTION}", "H.get()"),
    "partial": imported("import functools\nget = functools.partial(float, NUMBER)", "H.get()"),
    "registry": imported("ALL = {'a': lambda: NUMBER, 'b': lambda: 3 - NUMBER}", "H.ALL['a']()"),
    "in_object_of_library": imported(
        f"import collections, types\n{FUNCTION}\nALL = types.SimpleNamespace(inner=collections.deque([get]))",
        "H.ALL.inner[0]()",
    ),
    "array": imported("import numpy\nRATES = numpy.full(3, NUMBER)", "H.RATES[1]", "helpers.RATES[1] = new"),
    "tensor": imported(
        "import torch\nRATES = torch.full([3], NUMBER)", "H.RATES[1]", "helpers.RATES[1] = new"
    ),
    "enum": imported("import enum\nclass Rate(enum.Enum):\n    A = NUMBER", "H.Rate.A.value"),
    "replaced_function": imported(FUNCTION, "H.get()", "helpers.get = lambda new=new: new"),
    "environ": environment("os.environ.get('UPPER_RATE', 1)"),
    "getenv": environment("read(KEY, 1)", "from os import getenv as read\nKEY = 'UPPER_RATE'"),
    "joined_environ": environment("os.environ.get('UPPER_' + str('rate').upper(), 1)"),
}
TRAINING = """
{imports}

def value():
    {body}

def train(model, loader, lr=0.1):
    next(model.parameters()).data.add_(lr * float(value()))
    return {{"value": float(value())}}
"""


def package_of(name):
    return f"way_{name}"


def write(name, number=1.0, edit=lambda file, text: text):
    """Write a way's package into the working folder."""
    way = WAYS[name]
    package = package_of(name)
    Path(package).mkdir(exist_ok=True)
    texts = {"__init__": "", "helpers": way.helpers, "way": TRAINING.format(**way._asdict())}
    for file, text in texts.items():
        text = edit(file, text).replace("PKG", package).replace("UPPER", package.upper())
        Path(package, f"{file}.py").write_text(text.replace("NUMBER", str(number)) + "\n")


def load(name):
    """Import a way as a new process would, and return its module."""
    package = package_of(name)
    for loaded in [each for each in sys.modules if each.partition(".")[0] == package]:
        del sys.modules[loaded]
    importlib.invalidate_caches()
    return importlib.import_module(f"{package}.way")


def set_value(name, new):
    package = package_of(name)
    helpers = importlib.import_module(f"{package}.helpers")
    exec(WAYS[name].setter.replace("PKG", package), {"helpers": helpers, "new": new, "os": os})


def changes():
    """Yield each way with each means to change it."""
    for name, way in WAYS.items():
        if "NUMBER" in way.helpers:
            yield name, "edit"
        if way.setter:
            yield name, "set"


def change(name, means):
    """Make a way's value 2, and return its module."""
    if means == "edit":
        write(name, 2.0)
        return load(name)
    module = load(name)
    set_value(name, 2.0)
    return module
