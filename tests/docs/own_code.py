"""For the pages whose Python blocks form one file, which their YAML names."""

from tests.docs import DOCS, blocks


def code_of(page):
    return "\n\n".join(block.code for block in blocks((DOCS / page).read_text("utf-8"), "python"))


def yaml_of(page):
    return [block.code for block in blocks((DOCS / page).read_text("utf-8"), "yaml")]
