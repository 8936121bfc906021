"""What functions find in a task: streams, files, modules, the task itself, side results."""

from disco.compat import StringIO
from disco.core import Job, result_iterator
from disco.error import DataError
from disco.func import disco_output_stream, map_input_stream, reduce_output_stream
from disco.util import external, load_oob, save_oob
from disco.worker.task_io import plain_output_stream


def first_stream(stream, size, url, params):
    import io

    return io.BytesIO(b"a" + stream.read())


def second_stream(stream, size, url):
    from disco.compat import BytesIO

    return BytesIO(b"b" + stream.read()), url


class Streams(Job):
    map_input_stream = [map_input_stream, first_stream, second_stream]
    reduce_output_stream = [reduce_output_stream, disco_output_stream]
    profile = True
    status_interval = 1

    @staticmethod
    def map_reader(stream, size, url):
        yield stream.read()

    @staticmethod
    def map(e, params):
        yield e, ""

    @staticmethod
    def reduce(iter, params):
        for k, v in sorted(iter):
            yield b"red:" + k, v


class Inside(Job):
    required_files = {"lib/greeting.txt": b"hello"}
    required_modules = ["helping"]
    partitions = 3

    @staticmethod
    def map(e, params):
        with open("lib/greeting.txt") as file:
            put(e, file.read())
        print("mapping", e)
        yield math.ceil(float(e)), helping.double(e)

    @staticmethod
    def reduce(iter, params):
        put("reduce:%d" % this_partition(), this_name())
        for key, value in iter:
            yield key, (value, get(str(key)), Task.jobname == this_name(), Task.stage)


def unready(e, params):
    if Task.attempt < 4:
        raise DataError("not there yet", e)
    yield e, Task.attempt


class Chunking(Job):
    def store(fd, size, url, params):
        from disco.ddfs import DDFS

        DDFS(Task.master).chunk(params, [url])
        yield url, size

    map_input_stream = [store]

    def map(entry, params):
        yield entry


class Reading(Job):
    @staticmethod
    def map(e, params):
        from disco.ddfs import DDFS
        from disco.util import load_oob
        from disco.worker.task_io import StreamCombiner, chain_stream

        assert list(StreamCombiner("raw://a", chain_stream)) == [b"a"]
        assert (Task.grouping, Task.jobpack.jobdict["prefix"]) == ("split", "Reading")
        yield load_oob(Task.master, params["job"], e), DDFS(Task.master).exists("nothing")


if __name__ == "__main__":
    job = Streams().run(input=["one.txt", "two.txt"])
    print(list(result_iterator(job.wait())))
    profile = StringIO()
    job.profile_stats("map", stream=profile).print_stats()
    assert "first_stream" in profile.getvalue()

    job = Inside().run(input=["raw://1", "raw://2"])
    print(sorted(result_iterator(job.wait())))
    print(sorted(job.oob_list()), job.oob_get("1"), job.oob_get("none"))
    assert any("mapping 1" in message for _, (_, _, message) in job.events())
    assert "mapping 1" in job.disco.rawevents(job.name)
    for value in ("first", b"last"):
        save_oob(None, job.name, "a/key", value)
    assert load_oob(None, job.name, "a/key") == b"last"
    assert {"a_key", "1"} < set(job.oob_list())

    assert all(name.count("@") == 1 and "oob:" not in name for _, _, name in job.disco.joblist())

    failing = Job().run(input=["raw://x"], map=unready)
    print(list(result_iterator(failing.wait())))

    reading = Reading().run(input=["raw://2"], params={"job": job.name})
    print(list(result_iterator(reading.wait())))
    job.purge()
    assert not job.disco.ddfs.exists(job.disco.ddfs.job_oob(job.name))

    chunking = Chunking().run(input=["one.txt"], params="chunked:one")
    print(list(result_iterator(chunking.wait())), *result_iterator(["tag://chunked:one"]))

    plain = Job().run(
        input=["raw://x"],
        map=lambda e, params: [(e, 1)],
        map_output_stream=[reduce_output_stream, plain_output_stream],
    )
    print(list(result_iterator(plain.wait(), reader=None)))

    program = Job().run(
        input=["raw://ape", "raw://cat"],
        map=external(["echoing.py"]),
        reduce=external(["echoing.py"]),
        ext_params={"before": "<"},
    )
    print(sorted(result_iterator(program.wait())))
