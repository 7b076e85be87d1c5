"""The text in a file's bytes, in any encoding of Unicode."""

from __future__ import annotations

import json


def detect_unicode_encoding(content: bytes) -> str:
    """Return the encoding by the byte order mark, or by the zeros that UTF-16 and UTF-32 begin with; else "utf-8"."""
    return json.detect_encoding(content)


def decode_text(content: bytes) -> str:
    """Return the text without its byte order mark. Legacy code pages are ambiguous, so none is guessed.

    Raises:
        ValueError: it is not Unicode. The message completes "The file cannot be read: " with the cause and the cure.
    """
    encoding = detect_unicode_encoding(content)
    try:
        return content.decode(encoding)
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(error.encoding, "replace")
        line = (before.count("\n") or before.count("\r")) + 1
        raise ValueError(
            f"it is not {encoding[:6].rstrip('-').upper()} text: line {line} has the byte "
            f"{error.object[error.start]:#04x}. If it is text in another encoding, such as Windows' cp1252, save it "
            "as UTF-8."
        ) from None
