"""Pipelines, and files of DDFS as their input."""

from disco.compat import bytes_to_str, str_to_bytes
from disco.core import Job, result_iterator
from disco.ddfs import DDFS
from disco.error import CommError, DiscoError
from disco.worker.pipeline.worker import Stage, Worker
from disco.worker.task_io import chain_reader, task_input_stream


def map(interface, state, label, inp):
    for line in inp:
        for word in bytes_to_str(line).split():
            interface.output(ord(word[0]) % 4).add(str_to_bytes(word), 1)


def reduce_init(interface, params):
    return {}


def reduce(interface, state, label, inp):
    for word, one in inp:
        state[word] = state.get(word, 0) + one


def reduce_done(interface, state):
    out = interface.output(0)
    for word, number in sorted(state.items()):
        out.add(word, number)


class CountWords(Job):
    pipeline = [
        ("split", Stage("map", process=map, input_chain=[task_input_stream, chain_reader])),
        ("group_label", Stage("sum", init=reduce_init, process=reduce, done=reduce_done)),
    ]

    def __init__(self):
        super().__init__(worker=Worker())


class Lines(Job):
    def map(interface, state, label, inp):
        out = interface.output(0)
        for e in inp:
            out.add(e, label)

    pipeline = [("split", Stage("map", process=map))]


if __name__ == "__main__":
    ddfs = DDFS()
    ddfs.chunk("test:words", ["./words.txt"])
    print(sorted(result_iterator(CountWords().run(input=["tag://test:words"]).wait())))
    print(list(result_iterator(["tag://test:words"])))

    _, urls = ddfs.push("test:files", ["./words.txt", ("./words.txt", "other")])
    assert [ddfs.blob_name(url[0]) for url in ddfs.blobs("test:files")] == ["words_txt", "other"]
    assert ddfs.get("test:files")["urls"] == urls
    for file in ddfs.pull("test:files", blobfilter=lambda name: name == "other"):
        print(ddfs.blob_name(file.url), len(file.read()))
    print(sorted(result_iterator(Lines().run(input=ddfs.blobs("test:files")[:1]).wait())))

    ddfs.tag("test:all", [["tag://test:files"], ["tag://test:words"]])
    assert len(ddfs.blobs("test:all")) == 3
    assert ddfs.list("test:") == ["test:all", "test:files", "test:words"]
    assert not ddfs.exists("!!") and not ddfs.exists("") and ddfs.exists("test:all")
    try:
        ddfs.get("test:none")
    except CommError as error:
        print(error.code)
    ddfs.put("test:texts", [["any text"]])
    assert ddfs.get("test:texts")["urls"] == [["any text"]]
    ddfs.setattr("test:all", "colour", "red")
    assert ddfs.getattr("test:all", "colour") == "red"
    for name in ddfs.list("test:"):
        ddfs.delete(name)
    try:
        Job().run(input=["raw://x"], pipeline=[("by_chance", Stage("map", process=map))])
    except DiscoError as error:
        print(error)
