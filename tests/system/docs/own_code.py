"""For the pages whose Python blocks, with those of their details, form one file, which their YAML names."""

from tests.system.docs import blocks, whole_text


def code_of(page):
    return "\n\n".join(block.code for block in blocks(whole_text(page), "python"))


def yaml_of(page):
    return [block.code for block in blocks(whole_text(page), "yaml")]
