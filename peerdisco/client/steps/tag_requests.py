"""Records a run's REST requests about tags as steps in the run's journal."""

import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import unquote

import msgspec

from peerdisco.client.steps import appends
from peerdisco.client.steps.constants import PartsWithConstants
from peerdisco.client.steps.current import Attempt, Parts, Steps
from peerdisco.client.steps.rewrites import note_reads
from peerdisco.client.steps.stopping import refuse_if_stopped
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.reports.run_logs import RUN_HEADER
from peerdisco_common.rest.messages import OPERATION_HEADER, Append, TokenValue
from peerdisco_common.urls import BLOB, INPUT_TAG, RUN_TAG, TAG

SHOWN_CHARACTERS_MAX = 120
_TAG_PATH = re.compile(r"/api/v1/tags(?:/(?P<tag>[^/?]+))?(?P<detail>.*)", re.DOTALL)
_VERBS = {"GET": "read", "POST": "append to", "PUT": "replace", "DELETE": "delete"}


def send_for_run[T](
    attempt: Attempt,
    method: str,
    path: str,
    value: object,
    transmit: Callable[[object, Mapping[str, str]], T],
) -> T:
    """Send a run's HTTP request to the cluster, recording tag operations for replay.

    `transmit` receives the JSON body and additional headers.
    """

    def send(body: object, headers: Mapping[str, str]) -> T:
        # This is checked last, because the journal skips the announcements of a stopped attempt.
        if method != "GET":
            refuse_if_stopped(attempt)
        return transmit(body, headers)

    fence = {RUN_HEADER: f"{attempt.cluster}/{attempt.number}/{attempt.run}"}
    match = _TAG_PATH.fullmatch(path)
    if match is None:
        if method != "GET":
            Steps.current.refuse_in_once("change the cluster")
        return send(value, fence)
    tag = unquote(match["tag"] or "")
    detail = unquote(match["detail"])
    reveals_token = method == "GET" and detail.startswith("/tokens/")
    if tag.startswith((INPUT_TAG, RUN_TAG)) or reveals_token:
        return send(value, fence)
    if isinstance(value, Append):
        value = msgspec.structs.replace(value, session="", sequence=0)  # The header has the ID.
        appends.note_addition(TAG + tag)

    def describe() -> Parts:
        parts = {"request": f"{method} {tag}{detail}", **_describe_body(value)}
        values = {"the tag's name": tag, "the attribute": getattr(value, "value", None)}
        return parts if method == "GET" else PartsWithConstants(parts, values)

    def change(operation: str) -> T:
        headers = {**fence, OPERATION_HEADER: operation} if operation else fence
        if getattr(value, "urls", None) and operation:
            is_append = isinstance(value, Append)
            return appends.change_tag(
                tag, operation, lambda: send(value, headers), is_append=is_append
            )
        return send(value, headers)

    if method == "GET":
        note_reads([TAG + tag])
        action = f"read the tag {tag}" if tag else "list tags"
        return Steps.current.read(action, describe, lambda: send(value, fence))
    verb = "change" if detail.startswith("/") else _VERBS[method]
    return Steps.current.change_tag(f"{verb} the tag {tag}", tag, describe, change)


def _describe_body(value: Any) -> Parts:
    if value is None or isinstance(value, TokenValue):
        return {}
    fields = msgspec.structs.asdict(value)
    fields.pop("kind", None)  # It only labels the change, and the journals of 0.11.0 lack it.
    if "urls" in fields:
        fields["urls"] = list(map(identify_entry, fields["urls"]))
    return {name: summarize(repr(field)) for name, field in fields.items()}


def identify_entry(urls: Sequence[str]) -> str:
    """Return a string that identifies a tag entry, regardless of when it was uploaded.

    A blob is identified by its content alone, because its other URLs contain the upload time.
    """
    return urls[0] if urls and urls[0].startswith(BLOB) else " ".join(urls)


def summarize(text: str, digest: bytes = b"") -> str:
    """Shorten a string for display, mask its secrets, and append a hash if necessary.

    The result differs whenever `text` or `digest` differs.
    """
    data = text.encode(errors="backslashreplace")
    shown = Mask.current.apply(data[: 2 * SHOWN_CHARACTERS_MAX].decode(errors="replace"))
    if len(shown) > SHOWN_CHARACTERS_MAX:
        shown = shown[:SHOWN_CHARACTERS_MAX] + "..."
    if shown == text and not digest:
        return shown
    return f"{shown} (hash {hashlib.sha256(data + digest).hexdigest()[:20]})"
