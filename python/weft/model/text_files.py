"""Decodes text files."""


def decode_text(data: bytes) -> str:
    """Decode UTF-8, with or without the byte-order mark that Notepad writes. Raises ValueError with the remedy."""
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise ValueError("it is not valid UTF-8; save it as UTF-8, not as UTF-16 or a Windows code page") from error
