"""The page's file; ``tests/system/test_extending.py`` tries each of its parts."""

from tests.system.docs.own_code import code_of


def prepare(folder):
    (folder / "my_parts.py").write_text(code_of("parts.md"), "utf-8")


def check(namespace, folder):
    namespace["test_my_parts"]()
