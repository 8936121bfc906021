"""Jobs that read each other's results, whose classes have their functions and parameters."""

from disco.core import result_iterator
from disco.error import JobError
from disco.job import Job, JobChain, SimpleJob
from disco.worker.classic.func import chain_reader, nop_map


class FirstJob(Job):
    input = ["raw://0", "raw://0"]

    @staticmethod
    def map(line, params):
        yield int(line) + 1, ""


class ChainJob(Job):
    map_reader = staticmethod(chain_reader)

    @staticmethod
    def map(key_value, params):
        yield int(key_value[0]) + 1, key_value[1]


class SavedJob(ChainJob):
    partitions = None
    save = True


class JoinJob(Job):
    partitions = 2
    sort = True

    def map(self, row, params):
        yield row[0], row[1:]

    @staticmethod
    def map_reader(fd, size, url, params):
        import csv
        import io

        yield from csv.reader(io.TextIOWrapper(fd))

    def reduce(self, rows, out, params):
        from disco.util import kvgroup

        for key, found in kvgroup(rows):
            out.add(key, [cell for cells in found for cell in cells])


class Grep(Job):
    map = staticmethod(nop_map)

    @staticmethod
    def map_reader(fd, size, url, params):
        for line in fd:
            if re.search(params, line):
                yield line, url


class Greeting(SimpleJob):
    def map(self, worker, task, **jobargs):
        for entry in worker.input(task):
            worker.output(task, 0).file.append((entry, task.stage))

    def reduce(self, worker, task, **jobargs):
        for key, value in worker.input(task, merged=True):
            worker.output(task, None).file.append((key, value + " " + task.stage))


class Broken(Job):
    @staticmethod
    def map(line, params):
        return undefined_name


if __name__ == "__main__":
    import chains  # as Disco wanted it

    last = chains.FirstJob().run()
    for _ in range(3):
        last = chains.ChainJob().run(input=last.wait())
    print(list(result_iterator(last.wait())))

    a, b, c = FirstJob(), ChainJob(), SavedJob()
    JobChain({a: ["raw://5"], b: a, c: [a, b]}).wait()
    [tag] = c.results()[1]
    assert tag == "tag://disco:results:" + c.name
    print(sorted(result_iterator([tag])))

    job = JoinJob().run(input=["left.csv", "right.csv"])
    print(sorted((key, sorted(cells)) for key, cells in result_iterator(job.wait())))

    print(list(result_iterator(Grep().run(input=["left.csv"], params=b"^b").wait())))
    print(list(result_iterator(Greeting().run(input=["raw://hello", "raw://hallo"]).wait())))

    broken = Broken().run(input=["raw://x"])
    try:
        broken.wait()
    except JobError as error:
        assert error.job is broken
        assert "undefined_name" in str(error)
        print(broken.results()[0])
