"""`OutputReader`: lets attempts read what other jobs keep on the nodes that made it.

The URL of such an output identifies it, but not its node: its job's coordinator knows that, and
recomputes a lost one. An attempt that misses one ends, so that its slot is free for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from peerdisco.codec import decode, encode
from peerdisco.coordination.errors import JobOver, JobRefused, JobUnreachable, NoSuchJob
from peerdisco.coordination.leader_client import LeaderClient
from peerdisco.coordination.ports import Ports
from peerdisco.coordination.state.config import CoordinationConfig
from peerdisco.coordination.state.kept_outputs import (
    SCHEME,
    KeptOutputs,
    OutputAddress,
    OutputsRequest,
    output_address,
)
from peerdisco.coordination.state.messages import JobStatus, StatusRequest
from peerdisco.functions.task import SIDE_BYTES_MAX
from peerdisco.messages import (
    MADE_AGAIN,
    Assignment,
    ErrorKind,
    Failed,
    Input,
    InputsLost,
    Outcome,
    TaskError,
)

STORED_BYTES_MAX = 3 * SIDE_BYTES_MAX // 2
"""Of a task's side results with their keys; a worker process accepts frames of that size."""


class OutputReader:
    """Finds outputs of jobs for this node."""

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._execution = ports.execution
        self._blobs = ports.blobs
        self._config = config
        self._leader_client = LeaderClient(ports, config)

    async def run(self, assignment: Assignment) -> Outcome:
        """Run an attempt, whatever its inputs are."""
        if not any(map(_is_kept, assignment.inputs)):
            return await self._execution.run(assignment)
        try:
            known = await self._places([one.urls[0] for one in assignment.inputs if _is_kept(one)])
        except LookupError as error:
            return Failed(TaskError(ErrorKind.INPUT, str(error.args[0])))
        if known is None:
            return MADE_AGAIN
        places: dict[str, list[Input]] = {}
        for url, place in known:
            places.setdefault(url, []).append(place)
        inputs = [
            msgspec.structs.replace(place, label=one.label)
            for one in assignment.inputs
            for place in (places.get(one.urls[0], ()) if _is_kept(one) else (one,))
        ]
        here = msgspec.structs.replace(assignment, inputs=tuple(inputs))
        outcome = await self._execution.run(here)
        if not isinstance(outcome, InputsLost):
            return outcome
        for number in outcome.producers:
            url, place = known[number]
            # An output that is only unreachable may be reachable for the next attempt.
            if number not in outcome.unreached and not await self.is_made_again(url, place.urls[0]):
                message = f"{url} is gone, and its job is dead"
                return Failed(TaskError(ErrorKind.INPUT, message, input=url))
        return MADE_AGAIN

    async def locate(self, url: str) -> str | None:
        """Where an output is now; None while it is being recomputed. Raises LookupError."""
        places = await self._places([url])
        if places == []:
            raise LookupError(f"{url} is empty")
        return places[0][1].urls[0] if places else None

    async def outputs(
        self, job: str, stage: int, tasks: Sequence[int] = (), lost: Sequence[str] = ()
    ) -> KeptOutputs:
        """The outputs of a stage. Raises LookupError and JobUnreachable."""
        request = encode(OutputsRequest(job, stage, tuple(tasks), tuple(lost)))
        try:
            answer = await self._leader_client.ask(job, "job/outputs", request)
        except (JobOver, NoSuchJob, JobRefused):
            raise LookupError(f"job {job} keeps no outputs of this stage") from None
        return decode(answer, KeptOutputs)

    async def side_result(self, job: str, key: str) -> bytes | None:
        """The side results among which is what a task `put` under a key last: a record stream."""
        request = encode(StatusRequest(job))
        try:
            answer = await self._leader_client.ask(job, "job/status", request)
        except (JobOver, NoSuchJob):
            return None
        for kept in reversed(decode(answer, JobStatus).side_results):
            if key in kept.keys:
                blob = kept.url.removeprefix("blob:")
                return await self._blobs.read(blob, limit_bytes=STORED_BYTES_MAX)
        return None

    async def _places(self, urls: Sequence[str]) -> list[tuple[str, Input]] | None:
        """Where outputs can be read now, with their URLs; None if one is being recomputed.

        If its task wrote nothing under its label this time, an output is left out, and a worker in
        another language may have written several files. Each has its position as its producer
        number, so that an attempt can report which of them it could not read.
        """
        addresses: dict[OutputAddress, dict[str, None]] = {}
        for url in urls:  # two may name the same output on different nodes
            addresses.setdefault(output_address(url), {})[url] = None
        wanted: dict[tuple[str, int], dict[int, None]] = {}
        for address in addresses:
            wanted.setdefault(address[:2], {})[address.task] = None
        places: list[tuple[str, Input]] = []
        for (job, stage), tasks in wanted.items():
            try:
                found = await self.outputs(job, stage, list(tasks))
            except JobUnreachable:
                return None
            if not found.complete:
                await asyncio.sleep(self._config.pause_max_s)
                return None
            for one in found.outputs:
                output = one.output
                address = OutputAddress(job, stage, one.task, output.label)
                for url in addresses.get(address, ()):
                    place = Input((output.url,), 0, output.size, len(places), output.records)
                    places.append((url, place))
        return places

    async def is_made_again(self, url: str, lost: str) -> bool:
        """Report a lost output to its job; whether the job recomputes it.

        A dead job does not: it still returns the old location.
        """
        address = output_address(url)
        try:
            found = await self.outputs(address.job, address.stage, [address.task], [lost])
        except (LookupError, JobUnreachable):
            return True  # the next attempt finds out
        return all(one.output.url != lost for one in found.outputs)


def _is_kept(one: Input) -> bool:
    return bool(one.urls) and one.urls[0].startswith(SCHEME)
