"""The shape of the code: imports run one way, private names stay in their file, and parts speak for themselves."""

import ast
import re
from functools import cache
from importlib.util import resolve_name
from pathlib import Path

from raysim._core import warning_categories
from raysim._core.traits import TRAITS
from raysim._experiment import config

ROOT = Path(__file__).parents[2]
SOURCES = sorted(p for folder in ("raysim", "tuning") for p in (ROOT / folder).rglob("*.py"))
THEIRS = {
    "nn",
    "torch",
    "ray",
    "client",
    "layer",
    "parent",
    "_inductor",
    "state",
}
"""What belongs to torch and Ray, who keep some of what is needed to themselves."""

UPWARD = {
    ("raysim._experiment.simulation", "raysim._coordinator.launch"),
    ("raysim._experiment.simulation", "raysim._experiment.result"),
}
"""The imports of ``Simulation.run``: what runs an experiment, and the type of its result."""


@cache
def tree(path):
    return ast.parse(path.read_text())


def module(path):
    """The name by which a file is imported."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


MODULES = {module(path): path for path in SOURCES}


@cache
def imported(path):
    """Modules of ours that a file imports, wherever it does, also for types alone."""
    found = set()
    for node in ast.walk(tree(path)):
        if isinstance(node, ast.ImportFrom):
            home = resolve_name("." * node.level + (node.module or ""), module(path.parent / "__init__.py"))
            found |= {n if n in MODULES else home for n in (f"{home}.{alias.name}" for alias in node.names)}
        elif isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
    return (found & MODULES.keys()) - {module(path)}


def circles(without=frozenset()):
    """Groups of files each of which leads to all others, but for some imports (importer, imported)."""
    edges = {name: {n for n in imported(path) if (name, n) not in without} for name, path in MODULES.items()}
    reached = {}

    def reach(name):
        if name not in reached:
            seen, left = set(), [name]
            while left:
                for other in edges[left.pop()] - seen:
                    seen.add(other)
                    left.append(other)
            reached[name] = seen
        return reached[name]

    groups = {frozenset(n for n in reach(name) if name in reach(n)) for name in edges if name in reach(name)}
    return sorted(map(sorted, groups))


ENTRIES = {
    "raysim": """
        _actors _clients _coordinator _core _exchange _experiment _jobs _report _tools
        aggregators attacks compressors data devices flower loggers losses metrics models objectives optimizers
        privacy probes rules selection topologies
        __init__.py __main__.py augmentations.py events.py partitions.py parts.py schedules.py tuning.py
    """,
    "tuning": """
        papers ray_tune regimes results search storage studies sweeps variants vectorised
        __init__.py part_of_raysim.py sweep.py
    """,
}
"""All that may stand at the top of the two packages. New code goes into one of these folders."""


def test_the_packages_have_only_their_listed_entries():
    for package, allowed in ENTRIES.items():
        paths = (path.relative_to(ROOT).parts for path in SOURCES)
        assert {parts[1] for parts in paths if parts[0] == package} == set(allowed.split())


def comparisons_of_formats(root):
    """Yield the line of each comparison that orders a format, or tests it against a number or ``FORMAT``."""
    for node in ast.walk(root):
        if isinstance(node, ast.Compare):
            sides = [ast.unparse(side) for side in (node.left, *node.comparators)]
            is_ordered = any(isinstance(op, (ast.Lt, ast.LtE, ast.Gt, ast.GtE)) for op in node.ops)
            has_number = any(re.fullmatch(r"[\d(), ]*\d\)?|(\w+\.)?FORMAT", side) for side in sides)
            if (is_ordered or has_number) and any(re.search(r"(?i)\bformat\b(?!\()", side) for side in sides):
                yield node.lineno


def test_only_the_migration_compares_formats():
    """The manifest refuses the format of a later release, and no folder keeps code for earlier ones."""
    comparing = {name for name, path in MODULES.items() if any(comparisons_of_formats(tree(path)))}
    others = {name for name in comparing if not name.startswith("raysim._experiment.migrations.")}
    assert others == {"raysim._experiment.storage.manifest"}
    assert not [path for path in SOURCES if "legacy" in path.relative_to(ROOT).parts]


def test_each_way_to_compare_a_format_is_found():
    for code in (
        "format < 4",
        "run.format in (1, 2)",
        "facts.get('format', 1) <= LAST",
        "was != manifest.FORMAT",
    ):
        assert any(comparisons_of_formats(ast.parse(code)))
    assert not any(comparisons_of_formats(ast.parse("format == 'latex'")))


def test_one_module_chooses_how_bundles_are_packed():
    strategies = {"PACK", "SPREAD", "STRICT_PACK", "STRICT_SPREAD"}
    named = {module(path) for path in SOURCES if strategies & {text.value for text in strings_in(tree(path))}}
    assert named == {"raysim._actors.cluster.bundles"}


def test_no_circle_is_left_but_through_simulation_run():
    assert circles(without=UPWARD) == []


def test_no_circle_has_more_than_70_files():
    assert max(map(len, circles())) <= 70


def test_each_upward_import_would_close_a_circle():
    """So the exceptions are needed, and the search does find circles."""
    for edge in UPWARD:
        assert any(set(edge) <= set(group) for group in circles(without=UPWARD - {edge}))


def test_only_run_uses_what_simulation_imports_from_above():
    whole, above = tree(MODULES["raysim._experiment.simulation"]), {home for _, home in UPWARD}
    imports = [node for node in ast.walk(whole) if isinstance(node, ast.ImportFrom) and node.module in above]
    names = {alias.asname or alias.name for node in imports for alias in node.names}
    uses = lambda root: {node for node in ast.walk(root) if isinstance(node, ast.Name) and node.id in names}
    [run] = [node for node in ast.walk(whole) if isinstance(node, ast.FunctionDef) and node.name == "run"]
    assert names == {"drive", "Result"}
    assert uses(whole) == uses(run)


def test_the_ways_of_a_round_and_a_sweep_name_real_functions():
    named = re.findall(r"`([\w.]+)` \(`([\w/]+\.py)`\)", (ROOT / "docs/CONTRIBUTING.md").read_text())
    assert len(named) > 20
    for name, file in named:
        node = tree(ROOT / file)
        for part in name.split("."):
            node = next((inner for inner in node.body if getattr(inner, "name", "") == part), None)
            assert node, f"{file} has no {name}"


def test_private_names_stay_in_their_file():
    offenders = []
    for path in SOURCES:
        nodes = [*ast.walk(tree(path))]
        own = {n.attr for n in nodes if isinstance(n, ast.Attribute) and isinstance(n.ctx, ast.Store)}
        own |= {n.name for n in nodes if isinstance(n, (ast.FunctionDef, ast.ClassDef))}
        own.add("_version")  # of a tensor, which has no public count of its changes
        own |= {
            "_backward_hooks",
            "_post_accumulate_grad_hooks",
            "_forward_hooks",
            "_optimizer_step_pre_hooks",
            "_optimizer_step_post_hooks",
        }  # torch has no public ones
        own |= {
            "_forward_pre_hooks",
            "_input_metadata",
            "_non_persistent_buffers_set",
        }
        own.add("_untyped_storage")  # torch pickles typed storages, whose public methods warn
        own.add("_exit")  # of os, which is public
        own.add("_run_exitfuncs")  # atexit has no public way to run its handlers
        own.add("_getvalue")  # Numba's documented way to return a structure from an intrinsic
        own |= {"_load_from_state_dict", "_load_state_dict_pre_hooks"}  # show which layers load any shape
        for node in nodes:
            if (
                isinstance(node, ast.Attribute)
                and node.attr.startswith("_")
                and not node.attr.startswith("__")
            ):
                owner = ast.unparse(node.value).rpartition(".")[2]
                if owner not in {"self", "cls", *THEIRS} and node.attr not in own:
                    offenders.append(f"{path.relative_to(ROOT)}:{node.lineno}: {ast.unparse(node)}")
    assert not offenders


# ---- parts state their own needs, so that users' parts get the same checks -------------------------------------------

TESTED_BY_CLASS = {
    # What earlier releases did with their own classes.
    "raysim/_experiment/migrations/*": "*",
    # An ε is proved for this very code.
    "raysim/privacy/*": "AdaptiveClip GaussianMechanism Poisson",
    "raysim/_coordinator/privacy/rule_leak_detection.py": "FedExP",
    "raysim/_experiment/stop_rules.py": "GaussianMechanism",
    # These only foresee what the rounds find for any part, or what a user's data say in Dataset.is_test_private.
    "raysim/_coordinator/privacy/unprotected_settings.py": "AdaptiveClip GaussianMechanism GossipAGA Oort Poisson "
    "PowerOfChoice Uniform",
    "raysim/data/private_test_sets.py": "Corpus HuggingFace ImageFolder Leaf Npz TFF Table Text",
    # Only a table has an encoding and a scale of targets, which stored runs and trained networks keep.
    "raysim/_experiment/carried_encoding.py": "OwnNetwork Table",
    "raysim/_experiment/scaled_targets.py": "Huber",
    "raysim/_experiment/storage/provenance.py": "Table",
    "raysim/_experiment/storage/result_matching.py": "Table",
    # A shortcut or a theorem assumes this exact part, and would be wrong for an edited copy.
    "raysim/_tools/bench/*": "Adam SGD",
    "raysim/_jobs/hardware_choice.py": "Arrays",
    "raysim/_coordinator/rounds/round_scheduler.py": "Uniform",
    "raysim/selection/compatibility_checks.py": "Uniform",
    "raysim/_jobs/study/rounds_within_budget.py": "GaussianMechanism Uniform",
    "raysim/_jobs/study/fit_schedules_to_length.py": "Constant Cosine GaussianMechanism InverseSqrt StableDecay WarmUp",
    "tuning/vectorised/*": "Uniform",
    "tuning/regimes/*": "Averaging MaSS SGD Uniform",
    "tuning/variants/special_case_variants.py": "Averaging SGD",
    # The engine's own losses, and the wrappers of users' code.
    "*": "CrossEntropy SquaredError Custom OwnLoss OwnMetric Loaders TorchDataset",
}
"""The built-in parts whose class a file may test for. All else belongs in a trait or a method of the part."""

PART_HOMES = {
    (name, cls.__module__) for kind in config.part_types() for name, cls in config.classes(kind).items()
}


@cache
def homes_below(package):
    return [(name, home) for name, home in PART_HOMES if f"{home}.".startswith(package)]


def parts_named(root):
    """The built-in parts that each name in a file stands for: imported ones, and constants that list them."""
    names = {}
    for node in ast.walk(root):
        for alias in node.names if isinstance(node, (ast.Import, ast.ImportFrom)) else ():
            source = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            bound = alias.asname or alias.name
            for name, home in homes_below(source):
                if name == alias.name:
                    names[bound] = {name}
                elif f"{home}.".startswith(f"{source}{alias.name}."):
                    names[f"{bound}.{name}"] = {name}
    for node in root.body:
        if isinstance(node, ast.Assign) and isinstance(node.value, (ast.Tuple, ast.Set, ast.List, ast.BinOp)):
            names[ast.unparse(node.targets[0])] = parts_in(node.value, names)
    return names


def parts_in(expression, names):
    nodes = [node for node in ast.walk(expression) if isinstance(node, (ast.Name, ast.Attribute))]
    return {part for node in nodes for part in names.get(ast.unparse(node), ())}


def class_tests(root):
    """Line and parts of each test for the class of a built-in part from another file."""
    names = parts_named(root)
    for node in ast.walk(root) if any(names.values()) else ():
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("isinstance", "issubclass"):
            classes = node.args[1]
        elif isinstance(node, ast.MatchClass):
            classes = node.cls
        elif isinstance(node, ast.Compare) and "type(" in ast.unparse(node):
            classes = node
        else:
            continue
        if parts := parts_in(classes, names):
            yield node.lineno, parts


def test_no_other_file_tests_for_the_class_of_a_built_in_part():
    offenders = []
    for path in SOURCES:
        allowed = " ".join(names for files, names in TESTED_BY_CLASS.items() if path.match(files)).split()
        for line, parts in class_tests(tree(path)):
            if "*" not in allowed and not parts <= set(allowed):
                offenders.append(f"{path.relative_to(ROOT)}:{line}: {sorted(parts)}")
    assert not offenders, offenders


def test_each_way_to_test_for_a_class_is_found():
    head = "from raysim import rules\nfrom raysim.rules import Leader as L\nSOME = (L, int)\n"
    for test in (
        "isinstance(r, L)",
        "type(r) is rules.Leader",
        "type(r) in SOME",
        "match r:\n case L(): pass",
    ):
        assert [parts for _, parts in class_tests(ast.parse(head + test))] == [{"Leader"}]


def test_the_common_checks_import_no_built_in_part():
    for name in ("raysim._experiment.component_compatibility", "raysim._experiment.recipe_checks"):
        assert not any(parts_named(tree(MODULES[name])).values())


def test_traits_that_users_may_have_as_fields_are_not_read_as_attributes():
    for path in SOURCES:
        read = {node.attr for node in ast.walk(tree(path)) if isinstance(node, ast.Attribute)}
        assert read & TRAITS <= {"predict"}, path  # results have a method of this name too


# ---- messages have types, so that neither users nor raysim depend on their wording -----------------------------------


def warnings_without_category(root):
    """Yield the line of each use of ``warnings.warn`` or ``Warned`` that names no category of raysim."""
    known = {*vars(warning_categories), "TableWarning", "category"}
    named = set()
    for node in ast.walk(root):  # a call comes before its function
        match node:
            case ast.Call(func=ast.Name("Warned"), args=[text], keywords=[]) if not isinstance(
                text, ast.Starred
            ):
                yield node.lineno
            case ast.Call(args=[_, ast.Name(name), *_] | [ast.Call(func=ast.Name(name))]) if name in known:
                named.add(node.func)
            case ast.Attribute(ast.Name("warnings"), "warn" | "warn_explicit") if node not in named:
                yield node.lineno
            case ast.ImportFrom("warnings"):
                yield node.lineno


def test_every_warning_names_a_category():
    offenders = [(module(path), line) for path in SOURCES for line in warnings_without_category(tree(path))]
    assert not offenders


def test_each_way_to_warn_without_a_category_is_found():
    for code in (
        "warnings.warn(text, stacklevel=2)",
        "warnings.warn(text, UserWarning)",
        "open_loggers(warnings.warn)",
        "from warnings import warn",
        "tell(Warned(text))",
    ):
        assert list(warnings_without_category(ast.parse(code))) == [1], code


SEARCHES = re.compile(
    r"(starts|ends)with|r?(partition|split|find)|search|(full)?match|compile|filterwarnings"
)
ALLOWED_SEARCHES = {
    # Keys of dictionaries, and marks in stored files.
    ("raysim._core.common.tensor_serialisation", "plain values"),
    ("raysim._core.server_state", "personal layers"),
    ("raysim._tools.new_experiment.propose_for_tables", "with missing values"),
    ("raysim._report.column_definitions", "gradient noise scale"),
    ("raysim._report.column_definitions", "times the length of an example"),
    ("raysim._core.user_code.yaml_code_header", "exists in Python only"),
    ("raysim._experiment.migrations.digested_experiments", "in Python only"),
    ("tuning.storage.sweep_folder", "Not complete"),
    # These are torch's words, which raysim repeats.
    ("raysim._clients.backends.gradient_check", "batching rule"),
    # The editor marks the line of the field that an error names. Errors of users' parts have only their text.
    ("raysim._tools.web.queue.error_lines", "The experiment"),
    ("raysim._tools.web.queue.error_lines", "has no field"),
}
"""Phrases that raysim both writes and searches for, by the file that searches."""


def strings_in(root):
    return [node for node in ast.walk(root) if isinstance(node, ast.Constant) and isinstance(node.value, str)]


def searched_strings(root):
    """Yield the strings that a file looks for in texts, directly or through one of its constants."""
    constants = {
        ast.unparse(node.targets[0]): node.value for node in root.body if isinstance(node, ast.Assign)
    }
    for node in ast.walk(root):
        match node:
            case ast.Compare(ops=[ast.In() | ast.NotIn()]):
                patterns = [node.left]
            case ast.Call(func=ast.Attribute(attr=method)) if SEARCHES.fullmatch(method):
                patterns = [*node.args, *(keyword.value for keyword in node.keywords)]
            case _:
                continue
        for pattern in patterns:
            yield from strings_in(constants.get(getattr(pattern, "id", ""), pattern))


def searches_for_own_words(roots):
    """Yield file and phrase wherever code looks for two or more words that one of these files writes.

    Errors of torch, Ray and other libraries often differ only in their texts, so searching those is allowed.
    """
    searched = {name: set(searched_strings(root)) for name, root in roots.items()}
    written = []
    for name, root in roots.items():
        docstrings = {node.value for node in ast.walk(root) if isinstance(node, ast.Expr)}
        written += [node.value for node in set(strings_in(root)) - docstrings - searched[name]]
    all_text = "\n".join(written)
    for name, nodes in searched.items():
        for node in nodes:
            phrase = max(re.findall(r"[A-Za-z ]*", node.value), key=len).strip()
            is_header = node.value.startswith("#")  # comments in stored YAML are a format
            if " " in phrase and phrase in all_text and not is_header:
                yield name, phrase


def test_no_code_searches_raysims_own_messages():
    found = set(searches_for_own_words({name: tree(path) for name, path in MODULES.items()}))
    assert not found - ALLOWED_SEARCHES


def test_each_way_to_search_a_message_is_found():
    writer = ast.parse("raise ConfigError(f'{name} has no effect. Leave it out.')")
    for code in (
        "'has no effect' in str(error)",
        "reason.endswith('has no effect')",
        "WORDS = 'has no effect'\nstr(error).partition(WORDS)",
        "warnings.filterwarnings('ignore', message='.*has no effect')",
        "re.search('has no effect', text) or 'out of memory' in text",
    ):
        found = searches_for_own_words({"writer": writer, "reader": ast.parse(code)})
        assert list(found) == [("reader", "has no effect")], code


def test_strings_that_name_a_private_module_name_one_that_exists():
    """Such strings go to ``python -m`` or ``import_module``, where no type checker follows them."""
    texts = (text.value for path in SOURCES for text in strings_in(tree(path)))
    names = {name for text in texts for name in re.findall(r"raysim\._[a-z]+(?:\.[a-z_0-9]+)*", text)}
    for name in names:
        parent, _, last = name.rpartition(".")
        assert name in MODULES or (parent in MODULES and last in MODULES[parent].read_text()), name


def test_docstrings_name_classes_and_modules_that_exist():
    """In ``Name`` and ``name.member``, each word must be in the code, or be a file's name. No tool renames them."""
    of_others = {"DatasetDict", "StandardScaler", "ConcurrencyLimiter", "ClientApp", "NumPyClient", "True"}
    libraries = ("torch.", "F.", "np.", "numba.", "transformers.", "local.train.")
    known = of_others | {part for path in SOURCES for part in path.with_suffix("").parts}
    for node in (node for path in SOURCES for node in ast.walk(tree(path))):
        known |= {getattr(node, field, None) for field in ("id", "attr", "name", "arg")}
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and " " not in node.value:
            known |= set(re.findall(r"\w+", node.value))
    pattern = r"``([A-Z][a-z]+(?:[A-Z][a-z]+)*|[A-Za-z_]+(?:\.[A-Za-z_]+)+)[`(]"
    named = {name for path in SOURCES for name in re.findall(pattern, path.read_text(encoding="utf-8"))}
    missing = {name for name in named if not name.startswith(libraries) and set(name.split(".")) - known}
    assert missing == {"preprocess.sh", "pkg.helpers.decay"}  # LEAF's script, and an example


def test_lists_of_a_package_begin_with_its_files():
    for path in (path for path in SOURCES if path.name == "__init__.py"):
        heads = re.findall(r"^- ((?:``[a-z_]+``,?\s*)+):", ast.get_docstring(tree(path)) or "", re.MULTILINE)
        assert set(re.findall(r"\w+", " ".join(heads))) <= {file.stem for file in path.parent.iterdir()}, path


def test_strings_that_name_a_file_of_source_name_one_that_exists():
    """Scripts are started and copied by such names, and docstrings lead readers by them."""
    of_others = {"FILE", "_at_scale", "errors", "monitor", "module", "predict", "quantization", "local_sgd"}
    of_others |= {"file", "sparse_optimizer_c"}
    known = {path.stem for path in SOURCES} | of_others
    known |= {
        path.stem for folder in ("tests", "examples", "cluster") for path in (ROOT / folder).rglob("*.py")
    }
    for path in SOURCES:
        named = set(re.findall(r"(\w+)\.py\b", path.read_text(encoding="utf-8")))
        assert named <= known, path


def test_one_function_tells_built_in_code_from_the_users():
    asking = re.compile(r"""__module__.*["']raysim\.?["']""")
    assert [module(path) for path in SOURCES if asking.search(path.read_text())] == [
        "raysim._core.common.ownership"
    ]


# ---- the tests -------------------------------------------------------------------------------------------------------


def modules_named(text):
    """The dotted names that a text imports or spells out, also in a script or an import path inside a string."""
    names = set(re.findall(r"\btests(?:\.\w+)+", text))
    for package, listed in re.findall(r"\bfrom (tests[\w.]*) import (\([^)]*|[\w, ]+)", text):
        names |= {f"{package}.{name}" for name in re.findall(r"\w+", listed)}
    return {".".join(name.split(".")[:end]) for name in names for end in range(1, name.count(".") + 2)}


def test_no_file_imports_a_test_file():
    """What tests share belongs in a module whose name does not begin with ``test_``."""
    files = sorted((ROOT / "tests").rglob("*.py"))
    tests = {module(path) for path in files if path.name.startswith("test_")}
    found = [
        f"{path.relative_to(ROOT)}: {name}"
        for path in files
        for name in sorted(modules_named(path.read_text(encoding="utf-8")) & tests - {module(path)})
    ]
    assert not found, "\n".join(found)


def test_each_way_to_import_a_test_file_is_found():
    for code in (
        "import tests.a.test_b",
        "from tests.a.test_b import c",
        "from tests.a import (\n    c,\n    test_b as b,\n)",
        "SCRIPT = 'from tests.a import test_b'",
        "rule = 'tests.a.test_b:Mine'",
    ):
        assert "tests.a.test_b" in modules_named(code), code
