"""Mathematics and Greek letters in labels, for LaTeX, Markdown and Matplotlib.

A formula stands between dollar signs. It counts as one only if all its commands are listed here, so that no label can
read or write files when a paper is compiled. Anything else stays text.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable

_SMALL = (
    "alpha beta gamma delta varepsilon zeta eta theta iota kappa lambda mu nu xi pi rho varsigma sigma tau upsilon "
    "varphi chi psi omega epsilon phi vartheta mu"
)
_LARGE = "Gamma Delta Theta Lambda Xi Pi Sigma Upsilon Phi Psi Omega Delta"
_SIGNS = (
    "pm dagger times geq leq neq approx infty to leftarrow "
    "uparrow downarrow ell nabla partial in cdot surd sim Vert"
)
_NAMES = dict(
    zip(
        "αβγδεζηθικλμνξπρςστυφχψωϵϕϑµΓΔΘΛΞΠΣΥΦΨΩ∆±†×≥≤≠≈∞→←↑↓ℓ∇∂∈·√∼‖",
        f"{_SMALL} {_LARGE} {_SIGNS}".split(),
        strict=True,
    )
)
_SYMBOLS = (
    {sign: f"\\{name}" for sign, name in _NAMES.items()}
    | {sign: rf"\mathrm{{{like}}}" for sign, like in zip("ΑΒΕΖΗΙΚΜΝΟΡΤΧο", "ABEZHIKMNOPTXo", strict=True)}
    | {sign: f"{{}}_{digit}" for digit, sign in enumerate("₀₁₂₃₄₅₆₇₈₉")}
    | {sign: f"{{}}^{like}" for sign, like in zip("⁰⁴⁵⁶⁷⁸⁹⁺⁻", "0456789+-", strict=True)}
    | {"−": "-", "<": "<", ">": ">"}
)
"""What pdfLaTeX needs in the place of a character."""
_OTHERS = (
    "frac sqrt hat bar tilde vec dot overline widehat widetilde mathrm mathbf mathit mathcal mathsf mathtt mathbb text "
    "boldsymbol log ln exp min max sum prod ast star circ prime ll gg propto rightarrow ldots dots langle rangle "
    "lfloor rfloor lceil rceil left right quad top odot otimes oplus ddagger equiv mid varrho , ; ! % { } | _"
)
COMMANDS = frozenset([*_NAMES.values(), *_OTHERS.split(), " "])
"""All that a formula may use."""
_COMMAND = re.compile(r"\\([a-zA-Z]+|.)")
_FORMULA = re.compile(r"(?<!\\)\$(?=\S)([^$]{1,200})(?<=[^\s\\])\$(?!\d)")  # not in "$5 or $10"
_IN_FORMULA = str.maketrans({sign: f"{command} " for sign, command in _SYMBOLS.items() if not sign.isascii()})
_IN_TEXT = str.maketrans(
    {sign: f"${command}$" for sign, command in _SYMBOLS.items()}
    | {sign: f"\\{sign}" for sign in "&%$#_{}"}
    | {"\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "–": "--"}
    | {"|": r"\textbar{}", "`": r"\`{}", '"': r"\texttt{\char34}"}  # the default font has other signs there
    | {"“": "``", "”": "''"}
)
_WITHIN_LIGATURE = re.compile(r"(?<=[-–])(?=[-–])|(?<=['”])(?=['”])|(?<=[!?])(?=“)|(?<=,)(?=,)")
_QUOTED = re.compile(r'(?<!\w)"(\S(?:[^"]*[^\s"])?)"(?!\w)')
_MARKUP = re.compile(r"[\\|*`<\[~]|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])")
_ESCAPES = dict(zip("\a\b\x1b\f\n\r\t\v\u2028\u2029", "abefnrtvLP", strict=True))
"""The characters that YAML's double quotes and Python's strings make of a backslash and a letter."""
_ESCAPED_COMMAND = re.compile(f"([{''.join(_ESCAPES)}])([a-z]+)")
_IN_MARKDOWN = {r"\|": r"\Vert ", "|": r"\vert ", "<": r"\lt ", "[": r"\lbrack ", "*": r"\ast "}


def to_single_line(text: str) -> str:
    r"""Return a text with spaces in the place of line breaks and other control characters.

    A formula gets back the commands that were read as escapes: in "$\beta$", ``\b`` has become a backspace.
    """
    return re.sub(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]+", " ", _restore_latex_commands(text))


def to_printable_lines(text: str) -> str:
    """Return a text like ``to_single_line``, but with its line breaks."""
    return "\n".join(map(to_single_line, _restore_latex_commands(text).split("\n")))


def _restore_latex_commands(text: str) -> str:
    return re.sub(
        r"\$[^$]+\$", lambda formula: _ESCAPED_COMMAND.sub(_restore_latex_command, formula[0]), text
    )


def _restore_latex_command(found: re.Match[str]) -> str:
    command = _ESCAPES[found[1]] + found[2]
    return f"\\{command}" if command in COMMANDS or command == "ne" else found[0]


def convert_label(label: str, of_text: Callable[[str], str], of_formula: Callable[[str], str] = str) -> str:
    """Return a label on one line, with its text and the insides of its formulas each converted by a function."""
    label = to_single_line(label)
    parts = []
    end = 0
    for found in _FORMULA.finditer(label):
        if formula := _sanitise_formula(found[1]):
            parts += [of_text(label[end : found.start()]), f"${of_formula(formula)}$"]
            end = found.end()
    return "".join([*parts, of_text(label[end:])])


@functools.lru_cache(maxsize=1024)
def _sanitise_formula(written: str) -> str:
    """Return a formula in ASCII; "" if it is malformed, or has a command that is not listed."""
    from matplotlib.mathtext import MathTextParser

    formula = re.sub(r"\\(le|ge|ne)(?![a-zA-Z])", r"\\\1q", written.translate(_IN_FORMULA)).strip()
    rest = _COMMAND.sub(" ", formula)
    is_plain = re.fullmatch(r"[\w +\-*/=<>()\[\]{}|^.,:;!']*", rest, re.ASCII)
    is_encoded = "^^" in rest  # TeX reads ^^5c as a backslash
    is_closed = rest.count("{") == rest.count("}")
    if not is_plain or is_encoded or not is_closed or not COMMANDS.issuperset(_COMMAND.findall(formula)):
        return ""
    try:
        MathTextParser("path").parse(f"${formula}$")
    except (ValueError, RecursionError):
        return ""
    return formula


def to_latex(label: str, of_escaped: Callable[[str], str] = str) -> str:
    """Return a label for pdfLaTeX; ``of_escaped`` may change the text outside its formulas further."""

    def escape(text: str) -> str:
        return of_escaped("{}".join(piece.translate(_IN_TEXT) for piece in _WITHIN_LIGATURE.split(text)))

    latex = convert_label(_QUOTED.sub(r"“\1”", label), escape)
    return f"{{}}{latex}" if latex.lstrip().startswith(("[", "*")) else latex  # no argument of the row's end


def to_markdown(label: str) -> str:
    """Return a label for Markdown, also within a table."""
    of_formula = lambda text: re.sub(r"\\\||[|<\[*]", lambda sign: _IN_MARKDOWN[sign[0]], text).strip()
    return convert_label(label, lambda text: _MARKUP.sub(r"\\\g<0>", text), of_formula)
