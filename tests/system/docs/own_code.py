"""For the pages whose Python blocks, with their further ones, form one file, which their YAML names."""

from tests.system.docs import ROOT, blocks, whole_text


def example(name):
    """The text of a file that continues these pages."""
    return (ROOT / "examples" / "custom_rules" / f"{name}.py").read_text("utf-8")


def code_of(page):
    return "\n\n".join(block.code for block in blocks(whole_text(page), "python"))


def yaml_of(page):
    return [block.code for block in blocks(whole_text(page), "yaml")]
