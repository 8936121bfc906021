"""Opens inputs by URL or by name, for `schemes`, `comm` and the workers' readers."""

from typing import IO

from peerdisco.client.opening import open_url
from peerdisco.client.resolve import connect
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.disco.settings import peer_of
from peerdisco.functions import Task

REPLACED = {
    "discodb": "write a sorted Parquet table to a tag, and read it with peerdisco.Lookup",
    "redis": "let the functions of the job connect to it",
}


def open_input(url: str) -> IO[bytes]:
    """Open a URL, or an input of the running task by its name, as a binary file.

    Raises ValueError for a scheme that is not supported.
    """
    if reason := refusal(url):
        raise ValueError(reason)
    return open_url(connect(peer_of(None)), input_url(url))[0]


def refusal(url: object) -> str:
    """Return an error message if a URL's scheme is unsupported, and otherwise ""."""
    scheme = str(url).partition("://")[0]
    return f"{scheme}:// is not supported: {REPLACED[scheme]}" if scheme in REPLACED else ""


def input_url(name: str) -> str:
    """Return the URL of the running task's input called `name`, or `name` if there is none.

    Raises ValueError if different inputs have that name.
    """
    facts = Task.unasked
    inputs = list(zip(facts.inputs, facts.urls, strict=True)) if facts else []
    urls: list[str] = [url for shown, url in inputs if name in (shown, origin_of(shown)[0])]
    if len(set(urls)) > 1:
        raise ValueError(
            f"{len(urls)} inputs of this task are named {name}: open one of the URLs in "
            "`Task.urls` instead"
        )
    return urls[0] if urls else name
