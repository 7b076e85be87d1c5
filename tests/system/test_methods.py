"""Each method in docs/methods.md links to its own paper, which the docstring of its component cites too."""

import re
from collections import defaultdict

from raysim._core.plugin import paper
from raysim._experiment import config
from raysim.parts import Aggregator, Rule
from raysim.rules.aliases import ALIASES
from tests.system.docs import whole_text

PAGE = whole_text("methods.md")
LINK = re.compile(r"\[([^]]+)\]\((https://[^)]+)\)")
PUBLISHED_TOGETHER = [
    {"FedAvg", "FedSGD"},
    {"FedAdam", "FedYogi", "FedAdagrad"},
    {"ProxSkip", "Scaffnew"},
    {"FedGA", "GradAlign"},
    {"Gossip-PGA", "Gossip-AGA"},
    {"LSGD", "LGD"},
    {"EASGD", "EAMSGD"},
    {"Median", "trimmed mean"},
]


def find_borrowed_links(text):
    """Return the groups of methods that share a link, although no paper introduced them together."""
    methods = defaultdict(set)
    for names, address in LINK.findall(text):
        methods[address].update(names.split(", "))
    return [names for names in methods.values() if len(names) > 1 and names not in PUBLISHED_TOGETHER]


def test_no_method_borrows_the_link_of_another():
    assert find_borrowed_links(PAGE) == []


def test_a_borrowed_link_is_found():
    assert find_borrowed_links(PAGE.replace("1802.07927", "1703.02757")) == [{"Krum", "Bulyan"}]
    assert find_borrowed_links(PAGE.replace("[RFA]", "[RFA, Krum]")) == [{"RFA", "Krum"}]


def test_each_link_is_cited_by_a_component_of_its_row():
    classes = config.classes(Rule) | config.classes(Aggregator)
    classes |= {name: alias.rule for name, alias in ALIASES.items()}
    uncited = []
    unlinked = []
    for methods, components in re.findall(r"^\| (.+?) \| (\[?`.+?) \|", PAGE, re.M):
        names = re.findall(r"`(\w+)`", components)
        cited = " ".join(paper(classes[name]) for name in names if name in classes)
        links = LINK.findall(methods)
        uncited += [method for method, address in links if address not in cited]
        if not links:
            unlinked.append(methods)
    assert uncited == [
        "FedBN",
        "FedPer",
        "LG-FedAvg",
    ]  # uses of the field `keep`, with no component of their own
    assert unlinked == ["Training alone"]
