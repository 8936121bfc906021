"""The first program of Disco's tutorial, with more of what a classic job can do."""

from disco.core import Disco, Job, Params, result_iterator
from disco.util import jobname
from disco.worker.classic.worker import Worker


def fun_map(line, params):
    for word in line.split():
        if len(word) >= params.shortest:
            yield word.decode().lower(), 1


def fun_reduce(iter, params):
    from disco.util import kvgroup

    for word, counts in kvgroup(sorted(iter)):
        yield word, sum(counts)


def count(iter, out, params):
    for word, number in iter:
        out.add(word, number)


def html_reader(fd, size, fname):
    for found in re_reader(b"(.*?)\n", fd, size, fname):
        yield found[0]


def html(e, params):
    return [(e, this_inputs()[0])]


def add(key, value, buffer, done, params):
    if done:
        return buffer.items()
    buffer[key] = buffer.get(key, 0) + value


def by_first_letter(key, nr_partitions, params):
    return ord(key[0]) % nr_partitions


if __name__ == "__main__":
    params = Params(shortest=2)
    job = Job("words of 1859").run(
        input=["words.txt"], map=fun_map, reduce=fun_reduce, params=params, nonsense=1
    )
    for word, number in result_iterator(job.wait()):
        print(word, number)
    job.purge()
    assert job.results() == ("unknown job", [])

    master = Disco()
    job = master.new_job(
        "parts",
        input=["words.txt", "words.txt"],
        map=fun_map,
        combiner=add,
        partition=by_first_letter,
        partitions=2,
        sort=True,
        reduce=count,
        params=params,
    )
    results = master.wait(job.name, poll_interval=1, timeout=60)
    assert len(results) == 2
    for part in results:
        print(*[f"{word}={number}" for word, number in result_iterator([part])])
    mapped = sorted(result_iterator(job.stageresults("map")))
    assert mapped[:3] == [("best", 1), ("best", 1), ("it", 2)]
    status, again = job.results()
    assert (status, again) == ("ready", results)
    assert job.jobinfo()["active"] == "ready"
    assert job.jobinfo()["owner"] == "ada@work"
    assert job.name in [name for _, _, name in master.joblist()]
    assert any("READY" in message for _, (_, _, message) in job.events())
    assert sum(node["max_workers"] for node in master.nodeinfo().values()) == 4
    [node, _] = sorted(master.nodeinfo())
    master.blacklist(node)
    assert master.nodeinfo()[node]["blacklisted"]
    master.whitelist(node)
    master.purge(jobname(results[0]))
    [[_, _, name]] = master.joblist()
    assert name.startswith("parts_map@")

    worker = Worker(map=fun_map, reduce=count, params=params)
    job = Job("worker", worker=worker).run(input=["left.csv"], map=html, map_reader=html_reader)
    print(*result_iterator(job.wait()))
