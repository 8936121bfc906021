"""Interprets the HTTP header `Content-Encoding`. Pure: it does no I/O and reads no clock.

Servers and upload tools put all sorts of values into this header, such as `UTF-8`, `none` and
`aws-chunked`. Like browsers, every reader of the header ignores a value that is no coding.
"""

REGISTERED = frozenset(
    {"aes128gcm", "br", "compress", "dcb", "dcz", "deflate", "exi", "gzip", "pack200-gzip", "zstd"}
    | {"x-compress", "x-gzip"}
)
"""The codings in IANA's registry of HTTP content codings, except for `identity`."""
IGNORED_CODING = (
    "an input has a Content-Encoding that is no registered coding, such as the name of a charset. "
    "The value is ignored, as in a browser"
)
"""The warning names neither the input nor the value, so that a job reports it only once."""


def split_values(header: str) -> list[str]:
    """Return the header's lowercase values, except for those that stand for no coding."""
    values = (value.strip() for value in header.lower().split(","))
    return [value for value in values if value not in ("", "identity")]


def list_codings(header: str) -> list[str]:
    """Return the registered codings in a header, in the order in which they were applied."""
    return [value for value in split_values(header) if value in REGISTERED]


def has_ignored_value(header: str) -> bool:
    """Return True if `list_codings` leaves out a value that deserves a warning."""
    return not REGISTERED.issuperset(split_values(header))
