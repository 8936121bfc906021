"""Submits the jobs whose single task talks to a database."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.jobs.planning import collect_arguments
from peerdisco.client.submitting.stages import Stage
from peerdisco.dataset.databases.address import Address, DatabaseUnavailable, Secret
from peerdisco.dataset.execution.running import _missing_libraries
from peerdisco.functions.readers import arrow_reader
from peerdisco.messages import TableChange
from peerdisco.spec.inputs.stage_inputs import NO_INPUT
from peerdisco.spec.job_options import BadOption, Scope, accepted_by
from peerdisco.spec.variables import checked_secrets

OPTIONS = ("name", "peer", "show", *accepted_by(Scope.DATABASE))


def run_database_job(
    stage_name: str,
    description: str,
    process: Callable[..., None],
    address: Address | None,
    options: Mapping[str, Any],
    inputs: Sequence[Input] = (),
    change: TableChange | None = None,
    query_times: tuple[str, ...] = (),
) -> Job:
    """Run `process` in one task that receives the tables in `inputs`, and return the finished job.

    `address` is None if the user's own function opens the connection.
    """
    arguments = {name: options[name] for name in OPTIONS if options.get(name) is not None}
    job = Job(arguments.pop("name"), arguments.pop("peer", None))
    show = arguments.pop("show", None)
    if isinstance(address, Secret):
        try:
            secrets = dict(checked_secrets("secrets", arguments.get("secrets", ())) or ())
        except BadOption as error:
            raise BadJob(str(error)) from None
        arguments["secrets"] = secrets | {address.variable: address.name}
    packages = arguments.get("packages")
    if isinstance(packages, list | tuple | set):
        drivers = ["psycopg[binary]"] if address else []
        arguments["packages"] = [*packages, *_missing_libraries(packages), *drivers]
    retry_on = arguments.get("retry_on", ())
    retry_on = [retry_on] if isinstance(retry_on, type) else retry_on
    stage = Stage(
        stage_name,
        process=process,
        input_chain=[arrow_reader] if inputs else (),
        combine=True,
        description=description,
    )
    arguments.update(
        input=inputs or NO_INPUT,
        pipeline=[("group_all", stage)],
        retry_on=[*retry_on, DatabaseUnavailable],
        backups=False,  # A speculative copy would only double the load on the database.
        max_failed_inputs=0,  # The nodes may have another default.
        output_change=change,
        query_times=query_times or None,
    )
    job._submit_job(collect_arguments(job, arguments))  # noqa: SLF001 - for internal options
    job.result(show=show)
    return job
