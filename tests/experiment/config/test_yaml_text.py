"""YAML becomes plain values, or an error with its line, by both of PyYAML's parsers."""

import os

import pytest

import raysim as rs
from raysim._experiment.config.yaml_text import LOADERS, read_text, read_yaml, read_yaml_documents

BOTH = pytest.mark.parametrize("loader", LOADERS, ids=["c", "python"][-len(LOADERS) :])


def error_of(text, loader=LOADERS[0]):
    with pytest.raises(rs.ConfigError) as error:
        read_yaml(text, "The experiment", loader)
    assert "\n" not in str(error.value)
    return str(error.value)


@BOTH
@pytest.mark.parametrize(
    ("text", "key", "line", "first"),
    [
        ("rounds: 1\nseed: 3\nrounds: 2", "rounds", 3, 1),
        ("a:\n- {b: 1}\n- {c: 1,\n   'c': 1}", "c", 4, 3),
        ("1: a\n'1': b", "1", 2, 1),
        ("&k a: 1\n*k : 2", "a", 1, 1),
        ("b: &b {x: 1}\nc: {<<: *b, <<: *b}", "<<", 2, 2),
    ],
)
def test_a_duplicate_key_is_an_error_with_both_lines(text, key, line, first, loader):
    error = error_of(text, loader)
    assert error.startswith(f"The experiment: line {line}, column ")
    assert f"'{key}'" in error
    assert f"line {first}." in error


@BOTH
def test_merged_fields_are_overridden(loader):
    text = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc: {<<: [*a, *b], x: 3}\nd: {<<: *a}\n"
    parsed = read_yaml(text, "It", loader)
    assert (parsed["c"], parsed["d"]) == ({"x": 3, "y": 1, "z": 2}, {"x": 1, "y": 1})
    assert "<<" in error_of("<<: 3", loader)


@BOTH
def test_keys_are_words_as_written(loader):
    text = "null: 1\nno: 2\n3: 3\n1e-3: 4\n2001-02-03: 5\n~: 6\n010: 7\n"
    assert list(read_yaml(text, "It", loader)) == ["null", "no", "3", "1e-3", "2001-02-03", "~", "010"]
    for text in ("? [a]\n: 1", "{{a: 1}: 2}", "a: &a [1]\n*a : 2", "!mine a: 1"):
        assert "line" in error_of(text, loader)


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize(
    "text",
    [
        "a: !!int abc", "a: !!int ''", "a: !!float x", "a: !!bool maybe", "a: !!null 3", "a: !!seq x",
        "a: !!timestamp 2001-01-01",
        "a: !!python/object/apply:os.system [ls]", "!!set {a, b}", "a: !mine 3", "a: " + "9" * 5000, "a: 0x_",
        "a: -1." + "3" * 500, "a: 1e999", "a: 010", "a: 1:30", "a: 1:30.5", "a: b\0c", "a: \udc80", "a: *b",
        "a: &a [*a]", "a: &a {b: {c: *a}}", "a: &x 1\nb: &x 2", "a: [1", "a: 'x", "a: @", "\ta: 1", "a:\n\tb: 1",
        "a: 1\nb:\xa02\nc: 3",
    ],
)  # fmt: skip
def test_mistakes_have_a_line_and_column(text, loader):
    assert ": line " in error_of(text, loader)


@BOTH
@pytest.mark.parametrize(
    ("text", "word"),
    [
        ('a: "\\UFFFFFFFF"', "YAML"),
        ('a: "\\ud800"', "The experiment"),
        ("a: 1\n---\nb: 2", "2 YAML documents"),
        ("a: @", "quotes"),
        ("a: *b", "quotes"),
        ("a:\n\tb: 1", "spaces"),
        ("a: 1\nb:\xa02\nc: 3", "non-breaking"),
        ("a: 010", "octal"),
    ],
)
def test_errors_suggest_the_cause(text, word, loader):
    assert word in error_of(text, loader)


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("1e-3", 1e-3), ("1_000", 1000), ("-.5", -0.5), ("1.5E3", 1500.0), (".5e1", 5.0), ("3.", 3.0),
        ("0x10", 16), ("0b11", 3), (".5", 0.5), ("-.inf", float("-inf")), ("no", False),
        ("on", True), ("~", None), ("2001-02-03", "2001-02-03"), ("2001-99-99", "2001-99-99"), ("=", "="), ("08", "08"),
        ("!!str 010", "010"), ("'010'", "010"), ("<<", "<<"), ("|\n a # b\n", "a # b\n"), ("", None),
        ("# x", None), ("---\n...\n", None), ("\ufeffa", "a"), ("a\r\n", "a"), ("1" * 99, int("1" * 99)),
        ("x" * 300, "x" * 300),
    ],
)  # fmt: skip
def test_plain_values(text, value, loader):
    parsed = read_yaml(text, "It", loader)
    assert parsed == value
    assert type(parsed) is type(value)


def laughs(levels):
    """Return aliases of ten aliases of ten aliases (the billion laughs)."""
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{i}: &a{i} [{', '.join([f'*a{i - 1}'] * 10)}]" for i in range(1, levels)]
    return "\n".join(lines)


@pytest.mark.slow
@BOTH
def test_size_is_limited(loader):
    assert len(read_yaml(laughs(3), "It", loader)["a2"]) == 10
    assert "500,000 values" in error_of(laughs(9), loader)
    chain = "\n".join(["a0: &a0 [x]", *(f"a{i}: &a{i} [*a{i - 1}]" for i in range(1, 60))])
    for text in ("[" * 60 + "]" * 60, "[" * 500 + "]" * 500, "{a: " * 100_000, "- " * 60 + "a", chain):
        assert "nest" in error_of(text, loader)


@pytest.mark.slow
def test_long_texts_are_read_or_refused():
    assert "5,000,001 characters" in error_of("#" + "x" * 5_000_000)
    assert read_yaml("#" + "x" * 4_900_000 + "\na: 1") == {"a": 1}
    assert read_yaml("a: " + "x " * 2_000_000)["a"].startswith("x x")
    assert "500,000 values" in error_of("a: [" + "1," * 2_400_000 + "]")
    assert "digits" in error_of("a: " + "1" * 4_000_000)


def test_an_alias_is_a_value_of_its_own():
    tree = read_yaml("a: &a {x: [1]}\nb: *a\n")
    tree["b"]["x"].append(2)
    assert tree["a"] == {"x": [1]}


def test_anchors_end_with_their_document():
    assert read_yaml_documents("a: &a 1\n---\nb: 2\n", "It") == [{"a": 1}, {"b": 2}]
    with pytest.raises(rs.ConfigError, match="line 3"):
        read_yaml_documents("a: &a 1\n---\nb: *a\n", "It")


@pytest.mark.parametrize(
    ("content", "word"),
    [
        ("a: é".encode("latin-1"), "UTF-8"),
        ("a: 1".encode("utf-16")[:-1], "utf-16"),
        (b"x" * 5_000_001, "5,000,000"),
    ],
)
def test_files_that_are_not_text_are_refused(tmp_path, content, word):
    (tmp_path / "a.yaml").write_bytes(content)
    with pytest.raises(rs.ConfigError, match=word):
        read_text(tmp_path / "a.yaml", "The experiment")


def test_a_pipe_is_refused_before_reading_blocks(tmp_path):
    os.mkfifo(tmp_path / "a.yaml")
    with pytest.raises(rs.ConfigError, match="pipe"):
        read_text(tmp_path / "a.yaml", "The experiment")


def test_files_with_a_byte_order_mark_are_read(tmp_path):
    (tmp_path / "a.yaml").write_bytes(b"\xef\xbb\xbfa: 1\r\nb: 2\r\n")
    assert read_yaml(read_text(tmp_path / "a.yaml", "It")) == {"a": 1, "b": 2}
