"""Units in the headers of tables, such as ``up_mbps``, ``uploadMbps``, ``upload (Mbit/s)`` or ``duration_min``."""

from __future__ import annotations

import functools
import itertools
import re
import unicodedata
import warnings
from typing import Literal, NamedTuple

from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import DataWarning

Quantity = Literal["rate", "time", "ratio"]

SECONDS = {
    **dict.fromkeys(("ns", "nsec", "nanos", "nanosecond", "nanoseconds"), 1e-9),
    **dict.fromkeys(("us", "μs", "usec", "μsec", "micros", "microsecond", "microseconds"), 1e-6),
    **dict.fromkeys(("ms", "msec", "msecs", "millis", "millisec", "millisecond", "milliseconds"), 1e-3),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86_400.0),
}
SHORT = ("s", "min", "h", "d")
"""Units that may also mean something else: ``up_min`` is a minimum."""
EXAMPLES = {"rate": "bps, Mbit/s or MB/s", "time": "ms, s, min or h"}

_LAST = (
    *SHORT,
    "us",
    "ns",
    "second",
    "minute",
    "hr",
    "hour",
    "day",
)  # words unless they end a header: us_east
_SIZE = r"(?P<prefix>[kmgt]i?|(?:kilo|mega|giga|tera|kibi|mebi|gibi|tebi)[ _-]?|)(?P<what>bits?|bytes?|b)"
_RATE = re.compile(rf"{_SIZE}(?P<per>ps|(?: ?/ ?|[ _-]?per[ _-]?|p|_)(?:s|sec|second))", re.IGNORECASE)
# Words that change a column's scale, but are no unit by themselves:
_SCALE = re.compile(
    r"([kmgt]i?|kilo|mega|giga|tera)(bits?|bytes?|b|o|bd|baud)|bytes?|octets?|kilo|megs?|mega|gigs?|giga|milli|micro"
    r"|nano|thousands?|millions?|x10+|1e\d+",
    re.IGNORECASE,
)
_PLAIN = (  # words that say what is measured, and leave no doubt that no unit is meant
    "up|upload|uplink|upstream|ul|tx|send|down|download|downlink|downstream|dl|rx|receive|link|bandwidth|bw|rate|bitrate"
    "|speed|throughput|capacity|network|net|latency|lat|delay|ping|rtt|start|end|duration|time|session|mean|avg|average"
    "|median|min|max|in|of|client|device|wifi|lte|cellular|mobile"
)


class _UnitMatch(NamedTuple):
    """A unit in a header, and its first and last position."""

    text: str
    begin: int
    end: int

    @property
    def quantity(self) -> Quantity:
        return "time" if self.text.lower() in SECONDS else "rate"


def _normalise_header(header: str) -> str:
    return unicodedata.normalize("NFKC", header).strip()


def _word_boundaries(header: str) -> list[int]:
    """Return the positions at which words begin or end, also in uploadMbps and uploadmbps."""
    edges = {
        match.start() for match in re.finditer(r"\b|(?=_)|(?<=_)|(?<=[a-z])(?=[A-Z])|(?<=\d)(?=\D)", header)
    }
    for begin, word in itertools.product([*edges], _PLAIN.split("|")):
        rest = re.match(rf"{word}([^\W_]{{2,}})", header[begin:], re.IGNORECASE)
        if rest and (rest[1].lower() in SECONDS or _RATE.match(header, begin + len(word))):
            edges.add(begin + len(word))
    return sorted(edges)


@functools.lru_cache(maxsize=1024)
def _find_units(header: str) -> list[_UnitMatch]:
    """Return the units in a header, from left to right. Of two that overlap, the one that begins first counts."""
    edges, units = _word_boundaries(header), list[_UnitMatch]()
    for begin in edges:
        if (units and begin < units[-1].end) or not header[begin : begin + 1].isalpha():
            continue
        for end in (end for end in reversed(edges) if end > begin):
            text, before, after = header[begin:end], header[:begin], header[end:]
            apart = not after.strip(" _)]") or (before.endswith(("(", "[")) and after.startswith((")", "]")))
            per = re.search(r"(/|per)[ _-]*$", before, re.IGNORECASE)  # steps per second are no time
            is_time = text.lower() in SECONDS and not per and (apart or text.lower() not in _LAST)
            if is_time or _RATE.fullmatch(text):
                units.append(_UnitMatch(text, begin, end))
                break
    sure = [unit for unit in units if unit.text.lower() not in SHORT]  # latency_ms_min is in milliseconds
    return sure or units


def split(header: str) -> tuple[str, str]:
    """Split a header into its name and its unit, "" if it has none."""
    header = _normalise_header(header)
    if match := re.fullmatch(r"(.*?)[\s_]*(?:\(([^()]*)\)|\[([^\[\]]*)\])", header):
        name, unit = split(match[1])
        return (
            (name, unit)
            if unit and unit.lower() not in SHORT
            else (match[1], (match[2] or match[3] or "").strip())
        )
    for unit in _find_units(header)[-1:]:
        parts = (header[: unit.begin].rstrip(" _-.,:/(["), header[unit.end :].lstrip(" _-.,:)]"))
        return "_".join(filter(None, parts)), unit.text
    return header, ""


def factor(header: str, wanted: Quantity) -> float:
    """Factor from a column's unit to bits per second or seconds; 1 for ratios and for columns without a unit.

    A header with other words than the usual ones and no known unit gives a warning: one of them may be a unit.

    Raises:
        ConfigError: the unit is unknown, or measures another quantity.
    """
    text = _normalise_header(header)
    bracketed = re.search(r"[(\[]\s*([^()\[\]\s][^()\[\]]*)[)\]]$", text)
    is_word = lambda unit: wanted != "time" and unit.text.lower() in SHORT and not bracketed
    units = [unit for unit in _find_units(text) if not is_word(unit)]
    if wanted == "ratio":
        lasts = lambda unit: bracketed or re.match(r"[ _-]*($|/|per)", text[unit.end :], re.IGNORECASE)
        if any(unit.quantity == "time" and lasts(unit) for unit in units):
            raise ConfigError(
                f"Column {header!r} holds durations, which are longer on slower devices, but a speed is wanted. Add a "
                "column with their inverse."
            )
        return 1.0
    fitting, rest = [unit for unit in units if unit.quantity == wanted], text
    for unit in reversed(fitting):
        rest = f"{rest[: unit.begin]}\n{rest[unit.end :]}"
    words = re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z]{2})(?=[A-Z])", " ", rest))
    factors = {_conversion_factor(header, unit) for unit in fitting}
    # A multiple, as in "100 kbit/s", stands right before the unit.
    odd = [*filter(_SCALE.fullmatch, words), *re.findall(r"(?<![^\W_])(10+ ?|[kKmMgG][ _-])\n", rest)]
    if not fitting:
        odd += [bracketed[1]] if bracketed else [unit.text for unit in units if unit.end == len(text)]
    if odd or len(factors) > 1:
        unit = odd[0].strip(" _-") if odd else " and ".join(unit.text for unit in fitting)
        raise ConfigError(f"The unit {unit!r} of column {header!r} does not fit. Use {EXAMPLES[wanted]}.")
    if not factors and not all(re.fullmatch(rf"({_PLAIN})\d*", word, re.IGNORECASE) for word in words):
        base, ending = ("bits per second", "bps") if wanted == "rate" else ("seconds", "s")
        warnings.warn(
            f"Column {header!r} names no unit that raysim knows, so its numbers are read as {base}. Add the unit to "
            f"the header, as in '{header} ({ending})'; known are {EXAMPLES[wanted]}, among others.",
            DataWarning,
            stacklevel=2,
        )
    return factors.pop() if factors else 1.0


def _conversion_factor(header: str, unit: _UnitMatch) -> float:
    rate = _RATE.fullmatch(unit.text)
    if rate is None:
        return SECONDS[unit.text.lower()]
    prefix, what = rate["prefix"].lower().rstrip(" _-"), rate["what"]
    if what == "B" and rate["per"] == "PS" and rate["prefix"] in ("", "K", "M", "G", "T"):
        raise ConfigError(f"Column {header!r} may hold bits or bytes. Write Mbit/s or MB/s, for example.")
    size = 8.0 if what == "B" or what.lower().startswith("byte") else 1.0
    return size * (1024.0 if prefix.endswith("i") else 1000.0) ** " kmgt".index(prefix[:1] or " ")
