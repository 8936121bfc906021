"""Workers of one's own, as programs defined them to change how a job is sent and run."""

import os

import disco.worker
from disco.core import Job, result_iterator
from disco.worker.classic.worker import Worker


class LoudWorker(Worker):
    def defaults(self):
        defaults = super(LoudWorker, self).defaults()
        defaults.update({"greeting": "hello", "partitions": 2})
        return defaults

    def jobdict(self, job, **jobargs):
        jobdict = super(LoudWorker, self).jobdict(job, **jobargs)
        jobdict["prefix"] = "%s:%s" % (jobdict["owner"].split("@")[0], type(job).__name__)
        return jobdict

    def jobenvs(self, job, **jobargs):
        envs = super(LoudWorker, self).jobenvs(job, **jobargs)
        envs["PYTHONPATH"] = ":".join(("lib/extra", envs.get("PYTHONPATH", "")))
        envs["COLOUR"] = "red"
        return envs

    def jobzip(self, job, **jobargs):
        jobzip = super(LoudWorker, self).jobzip(job, **jobargs)
        jobzip.writestr("lib/extra/surprise.py", "WORD = 'boo'\n")
        return jobzip

    def start(self, task, job, **jobargs):
        self.send("MSG", "%s %s" % (self["greeting"], task.stage))
        super(LoudWorker, self).start(task, job, **jobargs)

    def map(self, task, params):
        import surprise

        self.output(task, 0).add(os.environ["COLOUR"], surprise.WORD)
        super(LoudWorker, self).map(task, params)


class Tally(Job):
    Worker = LoudWorker

    @staticmethod
    def map(line, params):
        for word in line.split():
            yield word.decode() if isinstance(word, bytes) else word, params.weight

    @staticmethod
    def reduce(iter, params):
        from disco.util import kvgroup

        for word, counts in kvgroup(sorted(iter)):
            counts = list(counts)
            yield word, counts[0] if isinstance(counts[0], str) else sum(counts)


class LineWorker(disco.worker.Worker):
    def run(self, task, job, **jobargs):
        lines = sum(1 for line in self.input(task))
        self.output(task, None).add(task.stage, lines + job.offset)


class Lines(Job):
    Worker = LineWorker
    offset = 100
    map = True


if __name__ == "__main__":
    from disco.worker.classic.worker import Params

    job = Tally().run(input=["raw://a b a", "raw://b"], params=Params(weight=2))
    print(job.name.partition("@")[0].partition("_")[2], sorted(result_iterator(job.wait())))
    assert any("hello map" in text for _, (_, _, text) in job.events())

    print(list(result_iterator(Lines().run(input=["words.txt"]).wait())))

    worker = Worker(map_reader=lambda fd, size, url: (line.upper() for line in fd))
    from disco.worker import Input

    print(list(Input(["raw://x", "raw://y"], open=worker.opener("map", "in", None))))
