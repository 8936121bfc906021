"""Tests of jobs in the way of Disco's own, with its test cases."""

from disco.test import FailedReply, TestCase, TestJob, TestPipe
from disco.worker.pipeline.worker import Stage


class SimpleJob(TestJob):
    @staticmethod
    def map(e, params):
        yield int(e), e.strip()

    @staticmethod
    def reduce(iter, out, params):
        for k, v in sorted(iter):
            out.add(k, v)


def each(interface, state, label, inp):
    for line in inp:
        interface.output(0).add(line, len(line))


class Pipe(TestPipe):
    pipeline = [("split", Stage("map", process=each))]


class SimpleTestCase(TestCase):
    input = [3, 5, 7]

    def serve(self, path):
        if path == "broken":
            raise FailedReply("no such thing")
        return "\n".join([path] * 2)

    def test_simple(self):
        self.job = SimpleJob().run(input=self.test_server.urls(self.input))
        answers = [(i, b"%d" % i) for i in self.input for _ in range(2)]
        self.assertResults(self.job, answers)

    def test_replicas(self):
        self.job = Pipe().run(input=self.test_server.urls([["broken", "9"]]))
        self.assertEqual(list(self.results(self.job)), [(b"9\n", 2), (b"9", 1)])
        self.assertCommErrorCode(404, lambda: self.ddfs.get("test:none"))
        self.assertTrue(self.num_workers)
