"""Workloads that run jobs one at a time: word counts, sorts, joins, faulty jobs and PageRank."""

from collections import Counter
from collections.abc import Callable, Mapping

from peerdisco_common.rest.messages import Chunked
from peerdisco_common.urls import raw_url, tag_url
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads import programs
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import PROGRAMS, SampleProgram
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

ROUNDS = 3
INGEST_LINES = 400


class BatchWork(Work):
    """Runs jobs of `PROGRAMS[name]`, one after the other, until the fault phase ends."""

    defaults: Mapping[str, Value] = {"jobs_max": 40, "pause_s": 1.5}

    async def work(self) -> None:
        draws = self.draws()
        client = self.client()
        await self.in_turn(draws, lambda number: self.one(client, draws, f"{self.name}-{number}"))

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        await JobRunner(self, client).run(job, PROGRAMS[self.name](draws))


class IngestWork(BatchWork):
    """Uploads a text to a tag in chunks, and then runs a word count over the tag."""

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        words = [f"w{number}" for number in range(60)]
        lines = [" ".join(draws.choices(words, k=10)) for _ in range(INGEST_LINES)]
        text = "".join(f"{line}\n" for line in lines)
        tag = f"sim:text-{job}"
        try:
            # Not repeatable: a second push would append the chunks a second time.
            await client.call(
                "POST",
                f"{API}/tags/{tag}/chunks?chunk_size=4096",
                Chunked,
                body=text.encode(),
                retry_for_s=RECOVERY_TIMEOUT_S,
                repeatable=False,
            )
        except Refused as error:
            self.wrong("B5 push refused", f"{tag}: {error}")
            return
        except ClientError:
            return
        truth = Counter(Counter(text.split()).items())
        functions = {"map": programs.count_words, "reduce": programs.add_up}
        program = SampleProgram(functions, (), draws.choice((1, 4)), truth=truth)
        await JobRunner(self, client).run(job, program, inputs=((tag_url(tag),),))


class PipelineWork(BatchWork):
    """Runs pipeline jobs.

    Some of them have temporary results, which a second job reads before the first job is purged.
    """

    def __init__(
        self, name: str, draw: Callable[[Stream], SampleProgram], params: Mapping[str, Value]
    ) -> None:
        super().__init__(name, params)
        self._draw = draw

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        """Run one pipeline; read and purge its results if they are temporary."""
        program = self._draw(draws)
        runner = JobRunner(self, client)
        finished = await runner.run(job, program)
        if not program.temporary:
            return
        if finished is not None:
            inputs = tuple((url,) for url in finished.urls)
            await runner.run(f"{job}-next", programs.reader(program.truth), inputs=inputs)
        for name in runner.taken:
            await runner.end(name, purge=True)


class PageRankWork(BatchWork):
    """Runs PageRank as a chain of jobs, each of which reads the results of the previous job."""

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        """Run one chain of PageRank rounds, stopping early if a round fails."""
        texts, ranks = programs.graph(draws)
        reader: Callable[..., object] = programs.read_graph
        inputs: tuple[tuple[str, ...], ...] = tuple((raw_url(text),) for text in texts)
        for number in range(ROUNDS):
            ranks = programs.next_ranks(ranks)
            functions = {"map": reader, "reduce": programs.gather_rank}
            program = SampleProgram(functions, texts, 2, truth=Counter(ranks))
            finished = await JobRunner(self, client).run(f"{job}-{number}", program, inputs=inputs)
            if finished is None:
                return
            inputs = tuple((url,) for url in finished.urls)
            reader = programs.spread_rank
