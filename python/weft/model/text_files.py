"""Decodes text files as editors save them: with a byte-order mark (Notepad), or in UTF-16 (PowerShell)."""

import codecs

_OTHER_ENCODINGS = {
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}


def strip_mark(data: bytes) -> bytes:
    """Remove the byte-order mark of a UTF-8 file. Raises ValueError for a file in another encoding, which it names."""
    for mark, name in _OTHER_ENCODINGS.items():
        if data.startswith(mark):
            raise ValueError(f"it is saved as {name}; save it as UTF-8")
    return data.removeprefix(codecs.BOM_UTF8)


def decode_text(data: bytes) -> str:
    """Decode a file in the encoding that its byte-order mark names, or in UTF-8. Raises ValueError with the reason."""
    encoding = next((name for mark, name in _OTHER_ENCODINGS.items() if data.startswith(mark)), "UTF-8")
    try:
        return data.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        raise ValueError(f"it is not valid {encoding}; save it as UTF-8") from error
