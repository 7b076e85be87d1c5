"""Pieces of YAML and values that readers stumble over, for the fuzzer to put into files."""

MERRY = "[&a [x, x, x, x], &b [*a, *a, *a, *a], " + ", ".join(
    f"&{chr(99 + i)} [{', '.join([f'*{chr(98 + i)}'] * 9)}]" for i in range(9)
) + "]"  # fmt: skip
TOKENS = [
    "*a", "&a ", "&a [*a]", "!!int abc", "!!timestamp x", "!!python/name:os.system ", "!!set {a}",
    "? ", "- ", "{", "[",
    "[" * 600, "{a: " * 600, '"\\UFFFFFFFF"', '"\\ud800"', "\0", "\ufeff", "\n---\n", "\t", "<<: ",
    "<<: *a", "%", "@", "`",
    "0x_", "010", "1:30", "9" * 5000, "1e999", "2001-13-45", "2001-02-03", "no", "null: 1", "1: 2",
    "~", "[a]: b", ": ",
    "# ", "'", '"', "|", ">", "\r", "\x85", "²", "é" * 300, "\n\n", "on: off", ".nan", "-.inf",
    "=", MERRY, ", " * 50,
]  # fmt: skip
VALUES = [
    None, True, False, "", "no", "x" * 1000, "²", "../..", "a\nb", 0, 1, -1, 0.5, 3, 2**31,
    2**53 + 1, 2**62, 2**63, 2**70,
    10**12, 10**30, 10**9, 10**6, -(10**18), 1e308, -1e308, 1e38, 1e-320, 1e-50, float("nan"),
    float("inf"), -0.0, [], {},
    [[]], [1, "a"], [[1, 2], [3]], [None], {"name": None}, {"name": []}, {"name": {"name": "SGD"}},
    {"name": "SGD", "lr": []},
    {"a": {"b": {"c": 1}}}, {"name": 3}, {"log_grid": [1, 2, 3_000_000]}, {"log_grid": [1e-320,
    1e38, 3]}, {"grid": []},
    {"uniform": [2**62, 2**62 + 1]}, {"uniform": [0, 0]}, {"choice": [{"name": []}, 3]},
    {"log_uniform": [-1, 1]},
    list(range(300)), {str(i): {} for i in range(300)}, {"a.b.c.d": 1}, {"." * 400: 1}, {"0": 1},
    {"": ""}, [10**12], [2**62],
]  # fmt: skip
