"""What a worker sends becomes the same frames in pieces of any size, or a documented error.

Workers in other languages send Disco's frames of JSON, and our own send CBOR.
"""

import json
import re
from contextlib import suppress

import cbor2

from peerdisco.foreign.frames import BadFrame, FrameReader, WorkerFrame, encode_frame, payload_of
from peerdisco.foreign.protocol import (
    Conversation,
    ForeignInput,
    WorkerError,
    WorkerFatal,
    WorkerInputs,
)
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, Finished, TaskError
from peerdisco.worker import messages
from tests.fuzz.inputs import Choices, noise, pieces, until_error

REQUESTS = (
    ("WORKER", {"version": "1.1", "pid": 123}),
    ("TASK", ""),
    ("INPUT", ""),
    ("INPUT", ["include", [0, 1]]),
    ("INPUT", ["exclude", [0]]),
    ("INPUT_ERR", [0, [0]]),
    ("MSG", "two words \u00e9"),
    ("OUTPUT", [0, "a/path", 12]),
    ("PING", ""),
    ("ERROR", "try again"),
    ("FATAL", "give up"),
    ("DONE", ""),
)
RESPONSES = (
    messages.Progress(1, 2),
    messages.SideResultWanted("key"),
    messages.InputsWanted(),
    messages.Completed(Finished((), 1, 2), again=True, opaque=("a",)),
    messages.Completed(Failed(TaskError(ErrorKind.USER, "ValueError"))),
)


def stream(choices):
    check_stream(choices.rest())


def any_payload(choices):
    """With its right length, which a mutation would spoil."""
    name, payload = choices.among(REQUESTS)[0], choices.rest()
    check_stream(b"%s %d %s\n" % (name.encode(), len(payload), payload))


def changed_request(choices):
    name, payload = choices.among(REQUESTS)
    holder = json.loads(json.dumps([payload]))
    choices.replace_part(holder, choices.value())
    with suppress(TypeError):  # bytes are not JSON
        holder = [encode_frame(name, holder[0]), json.dumps(holder[0])]
    if len(holder) == 2:
        (frame,) = check_stream(holder[0])
        assert (name, holder[1]) == (frame.name, json.dumps(json.loads(frame.payload)))


def response(choices):
    check_response(choices.rest())


def changed_response(choices):
    fields = cbor2.loads(messages.encode(choices.among(RESPONSES)))
    choices.replace_part(fields, choices.tagged())
    check_response(cbor2.dumps(fields))


KINDS = (stream, any_payload, changed_request, response, changed_response)


def seeds():
    def seed(kind, data):
        return bytes([KINDS.index(kind)]) + data

    yield seed(stream, b"".join(encode_frame(*request) for request in REQUESTS))
    for number, request in enumerate(REQUESTS):
        yield seed(stream, encode_frame(*request))
        yield seed(any_payload, bytes([number]) + json.dumps(request[1]).encode())
    for one in RESPONSES:
        assert one == messages.decode_response(messages.encode(one))
        yield seed(response, messages.encode(one))
    for kind in (changed_request, changed_response):
        yield from (seed(kind, data) for data in noise(6, 60))


def check(data):
    choices = Choices(data)
    choices.among(KINDS)(choices)


def check_stream(data):
    expected, rest = by_definition(data)
    reader = FrameReader()
    frames, error = until_error(frames_of(reader, [data]), BadFrame)
    assert expected == frames
    assert bool(rest) == bool(error or reader.has_partial_frame)
    in_pieces, error_in_pieces = until_error(frames_of(FrameReader(), pieces(data)), BadFrame)
    assert (frames, bool(error)) == (in_pieces, bool(error_in_pieces))
    converse(frames)
    return frames


def by_definition(data):
    """The frames at the start of the data, and the rest."""
    frames = []
    while head := re.match(rb"([^ \n]{1,10}) (\d{1,10}) ", data):
        end = head.end() + int(head[2])
        if data[end : end + 1] != b"\n":
            break
        name = head[1].decode("ascii", "backslashreplace")
        frames.append(WorkerFrame(len(frames) + 1, name, data[head.end() : end]))
        data = data[end + 1 :]
    return frames, data


def frames_of(reader, received):
    for piece in received:
        reader.feed(piece)
        yield from iter(reader.next, None)


def converse(frames):
    """Each response is one frame of JSON, and each text for users can be sent to the node."""
    inputs = WorkerInputs(
        [ForeignInput(0, ("http://a/1", "http://b/1")), ForeignInput(1, ("raw://x",))]
    )
    conversation = Conversation({"taskid": 0}, inputs, messages.encode, lambda _: None)
    for frame in frames:
        try:
            sent = conversation.respond(frame)
        except (WorkerError, WorkerFatal) as error:
            messages.encode(str(error))
            continue
        responses, rest = by_definition(sent)
        assert (0 if frame.name == "DONE" else 1, b"") == (len(responses), rest)
        for one in responses:
            assert json.loads(one.payload) == payload_of(one)


def check_response(data):
    try:
        message = messages.decode_response(data)
    except messages.BadMessage:
        return
    assert repr(message) == repr(messages.decode_response(messages.encode(message)))
