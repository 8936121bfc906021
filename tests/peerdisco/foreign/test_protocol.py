"""What a node answers a worker: the frames, byte by byte."""

import pytest

from peerdisco.foreign.frames import BadFrame, FrameReader, WorkerFrame, encode_frame
from peerdisco.foreign.protocol import (
    Conversation,
    ForeignInput,
    WorkerError,
    WorkerFatal,
    WorkerInputs,
)
from peerdisco.worker.failure import MESSAGE_CHARACTERS_MAX

pytestmark = pytest.mark.quick

TASK = {
    "taskid": 0,
    "master": "http://n1:8989",
    "disco_port": 8989,
    "put_port": 8990,
    "ddfs_data": "/d/ddfs",
    "disco_data": "/d/data",
    "stage": "map",
    "grouping": "split",
    "group": [0, "n1"],
    "jobfile": "/d/data/n1/3f/wc@55f:1:2/jobfile",
    "jobname": "wc@55f:1:2",
    "host": "n1",
}
TASK_REPLY = (
    b'{"taskid":0,"master":"http://n1:8989","disco_port":8989,"put_port":8990,'
    b'"ddfs_data":"/d/ddfs","disco_data":"/d/data","stage":"map","grouping":"split",'
    b'"group":[0,"n1"],"jobfile":"/d/data/n1/3f/wc@55f:1:2/jobfile",'
    b'"jobname":"wc@55f:1:2","host":"n1"}'
)
TRANSCRIPT = [
    (b'WORKER 27 {"version":"1.1","pid":123}\n', b'OK 4 "ok"\n'),
    (
        b'TASK 2 ""\n',
        b"TASK 247 %s\n" % TASK_REPLY,
    ),
    (
        b'INPUT 2 ""\n',
        b'INPUT 69 ["done",[[0,"ok",0,[[0,"http://n1:9444/a"],[1,"http://n2:9444/a"]]]]]\n',
    ),
    (b"INPUT_ERR 7 [0,[0]]\n", b'RETRY 24 [[1,"http://n2:9444/a"]]\n'),
    (b"INPUT_ERR 9 [0,[0,1]]\n", b'FAIL 2 ""\n'),
    (b'MSG 7 "hello"\n', b'OK 4 "ok"\n'),
    (b'OUTPUT 17 [0,"out/part0",9]\n', b'OK 4 "ok"\n'),
    (b'DONE 2 ""\n', b""),
]
REPLICAS = ForeignInput(0, ("http://n1:9444/a", "http://n2:9444/a"))


class Worker:
    """Says things to a node."""

    def __init__(self, *inputs, complete=True):
        self.frames = FrameReader()
        self.inputs = WorkerInputs(list(inputs), complete)
        self.told: list[str] = []
        self.wrote: list[tuple[object, ...]] = []
        self.node = Conversation(TASK, self.inputs, self.told.append, self._write)

    def _write(self, output):
        if output.location.startswith("/"):
            raise ValueError("an absolute path")
        self.wrote.append((output.label, output.location, output.size))

    def says(self, data):
        """The replies to some bytes."""
        self.frames.feed(data)
        replies = b""
        while (frame := self.frames.next()) is not None:
            replies += self.node.respond(frame)
        return replies


def test_the_minimal_conversation_of_disco_byte_by_byte():
    worker = Worker(REPLICAS)
    for said, expected in TRANSCRIPT:
        assert expected == worker.says(said), said
    assert worker.node.done
    assert (worker.node.pid, worker.told) == (123, ["hello"])
    assert [(0, "out/part0", 9)] == worker.wrote


def test_replies_are_ascii_without_white_space():
    """Some workers split them at blanks, and read them in the encoding of their locale."""
    assert encode_frame("RETRY", [[1, "file:///é"]]) == b'RETRY 22 [[1,"file:///\\u00e9"]]\n'
    assert encode_frame("TASK", {"stage": "a b"}) == b'TASK 20 {"stage":"a\\u0020b"}\n'


def test_frames_may_come_in_any_pieces_and_several_at_once():
    whole = b"".join(said for said, _ in TRANSCRIPT)
    expected = b"".join(reply for _, reply in TRANSCRIPT)
    worker = Worker(REPLICAS)
    assert expected == b"".join(worker.says(whole[at : at + 1]) for at in range(len(whole)))
    assert expected == Worker(REPLICAS).says(whole)


def test_inputs_are_selected_by_their_ids():
    worker = Worker(ForeignInput(3, ("u:a",)), ForeignInput(4, ("u:b",)))
    assert worker.says(b'INPUT 15 ["exclude",[0]]\n') == encode_frame(
        "INPUT", ["done", [[1, "ok", 4, [[0, "u:b"]]]]]
    )
    assert worker.says(b'INPUT 17 ["include",[1,9]]\n') == encode_frame(
        "INPUT", ["done", [[1, "ok", 4, [[0, "u:b"]]], [9, "ok", 0, []]]]
    )


def test_a_replica_that_failed_is_offered_last():
    worker = Worker(REPLICAS)
    worker.says(b"INPUT_ERR 7 [0,[0]]\n")
    assert b'[[1,"http://n2:9444/a"],[0,"http://n1:9444/a"]]' in worker.says(b'INPUT 2 ""\n')


def test_a_reply_without_news_is_withheld_until_there_is_an_input_or_the_end():
    worker = Worker(complete=False)
    assert worker.says(b'INPUT 2 ""\n') == b""
    assert worker.node.release() == b""
    worker.inputs.known.append(ForeignInput(0, ("u:a",)))
    assert worker.node.release() == b'INPUT 33 ["more",[[0,"ok",0,[[0,"u:a"]]]]]\n'
    assert worker.says(b'INPUT 15 ["exclude",[0]]\n') == b""
    worker.inputs.complete = True
    assert worker.node.release() == b'INPUT 11 ["done",[]]\n'
    assert worker.node.release() == b""


def test_inputs_that_are_asked_for_by_id_do_not_claim_to_be_the_last():
    worker = Worker(REPLICAS, complete=False)
    assert b'["more",' in worker.says(b'INPUT 15 ["include",[0]]\n')


def test_ping_and_messages_in_any_encoding_are_answered():
    worker = Worker()
    said = b'PING 2 ""\nMSG 4 "\xff\xfe"\nMSG 6 "\xc3\xa9\ta"\nMSG 8 "\\ud800"\n'
    assert worker.says(said) == 4 * b'OK 4 "ok"\n'
    assert worker.told == ["\\xff\\xfe", "é\ta", "\\ud800"]


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        (b"warning: no locale\n", "invalid_length"),
        (b"Traceback (most recent call last):\n", "invalid_length"),
        (b"DeprecationWarning\n", "invalid_type"),
        (b"\n", "invalid_type"),
        (b"MSG -1 x\n", "invalid_length"),
        (b"MSG 104857601 ", "message_too_big"),
        (b'MSG 3 "hello"\n', "invalid_body"),
    ],
)
def test_an_invalid_frame_is_reported_with_its_reason(said, reason):
    worker = Worker()
    worker.says(b'PING 2 ""\n')
    with pytest.raises(BadFrame, match=rf"^frame 2 of the worker is invalid: {reason}"):
        worker.says(said)


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        (b'HELLO 2 ""\n', r"frame 1 of the worker \(HELLO\).*Unknown message type 'HELLO'"),
        (b"TASK 3 {a}\n", "Payload is not valid JSON"),
        (b'WORKER 11 {"pid":123}\n', "No worker version received"),
        (b'WORKER 27 {"version":"1.0","pid":123}\n', "Invalid worker version: 1.0"),
        (b'WORKER 17 {"version":"1.1"}\n', "Invalid message body"),
        (b'INPUT 6 ["all"]\n', "Invalid message body"),
        (b"INPUT_ERR 3 [0]\n", "Invalid message body"),
        (b'OUTPUT 11 ["0","a",1]\n', "Invalid message body"),
        (b"MSG 5 hello\n", "Payload is not valid JSON"),
        (b"MSG 2 12\n", "Invalid message body"),
        (b'FATAL 6 "oops"\n', "oops"),
    ],
)
def test_permanent_errors_are_fatal(said, reason):
    name, _, payload = said.split(b" ", 2)
    with pytest.raises(WorkerFatal, match=reason):
        Worker().says(b"%s %d %s" % (name, len(payload) - 1, payload))


@pytest.mark.parametrize("said", [b'ERROR 7 "oops\xe9"\n', b'OUTPUT 12 [0,"/etc",1]\n'])
def test_other_failures_end_only_the_attempt(said):
    with pytest.raises(WorkerError, match=r"oops|invalid_output in frame 1.*absolute path"):
        Worker().says(said)


def test_messages_are_delayed_after_five_in_a_second_and_fatal_at_ten():
    conversation = Conversation(TASK, WorkerInputs([REPLICAS]), print, print)
    message = WorkerFrame(1, "MSG", b'"hello"')
    assert {0} == {conversation.delay_s(message, now / 4) for now in range(40)}
    assert 5 * [0] + 4 * [0.2] == [conversation.delay_s(message, 20.0) for _ in range(9)]
    assert conversation.delay_s(WorkerFrame(2, "PING", b'""'), 20.0) == 0
    with pytest.raises(WorkerFatal, match="behaving badly: Sent 10 events in a second"):
        conversation.delay_s(message, 20.9)


def test_a_message_for_each_input_is_not_rate_limited():
    conversation = Conversation(TASK, WorkerInputs(100 * [REPLICAS]), print, print)
    assert {0} == {conversation.delay_s(WorkerFrame(1, "MSG", b'""'), 0.0) for _ in range(300)}


@pytest.mark.parametrize(("name", "kind"), [("ERROR", WorkerError), ("FATAL", WorkerFatal)])
def test_a_long_error_keeps_its_first_and_its_last_line(name, kind):
    with pytest.raises(kind) as raised:
        Worker().says(encode_frame(name, "Traceback\n" + "  a frame\n" * 500 + "KeyError: 7"))
    kept = str(raised.value)[:MESSAGE_CHARACTERS_MAX].splitlines()
    assert ("Traceback", "KeyError: 7") == (kept[0], kept[-1])
