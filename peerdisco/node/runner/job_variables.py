"""Determines the environment variables with which this node starts a job's processes."""

import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from peerdisco.messages import JobSpec, Resources
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.resources import Variables, list_gpu_defaults, task_variables
from peerdisco.spec.variables import MASK_ONLY, MissingSecret, find_passwords, secrets_from
from peerdisco_common.bounded import BoundedDict

PROGRAM_ENVIRONMENTS_MAX = 100_000
"""The number of jobs for which an embedded node remembers its program's environment variables.
Consecutive jobs with equal variables share one copy."""


@dataclass(frozen=True, repr=False)
class ProcessVariables:
    """The environment variables of one job's processes, and the secrets to mask in their output.

    Attributes:
        own: The job's `env`, and the values of its secrets.
        inherited: On an embedded node, the environment that replaces the node's own.
        masked: The values that `mask` hides.
    """

    own: Variables = ()
    inherited: Variables = ()
    mask: Mask = field(default_factory=Mask)
    masked: tuple[str, ...] = ()

    def list_for_task(self, asked: Resources, devices: Sequence[str]) -> Variables:
        """Return the variables to set in a task's process, given its resources and GPUs."""
        known = {*(dict(self.inherited) or os.environ), *dict(self.own)}
        return self.own + task_variables(asked, devices) + list_gpu_defaults(asked, known)


NO_VARIABLES = ProcessVariables()


async def _no_secrets(secrets: Variables) -> Variables:
    return secrets_from({}, secrets)


class JobVariables:
    """Determines the environment variables of each job's processes, including its secrets.

    Its methods raise MissingSecret and StorageError.

    Args:
        look_up: Returns the values of the cluster's secrets.
        program_environment: On an embedded node, returns the current environment of its program.
            Jobs inherit it and take their secrets from it. It is kept only in memory.
    """

    def __init__(
        self,
        look_up: Callable[[Variables], Awaitable[Variables]] = _no_secrets,
        program_environment: Callable[[], Mapping[str, str]] | None = None,
    ) -> None:
        self._look_up = look_up
        self._program_environment = program_environment
        self._at_submission: BoundedDict[str, Variables] = BoundedDict(PROGRAM_ENVIRONMENTS_MAX)
        self._latest: Variables = ()
        self._of_jobs: dict[str, ProcessVariables] = {}

    async def admit(self, spec: JobSpec) -> None:
        """Check that all secrets that a newly submitted job requests exist.

        On an embedded node, this also saves the submitting program's environment variables for the
        job.
        """
        await self.find(spec.name, spec.options.env, spec.options.secrets)

    async def of_running_job(
        self, job: str, env: Variables, secrets: Variables
    ) -> ProcessVariables:
        """Return the environment variables of a running job's processes, from a cache.

        The cache lasts until `forget` is called. All processes of the job therefore receive the
        same secret values, even if a secret is changed meanwhile.
        """
        if job not in self._of_jobs:
            self._of_jobs.setdefault(job, await self.find(job, env, secrets))
        return self._of_jobs[job]

    def forget(self, job: str) -> None:
        self._of_jobs.pop(job, None)

    async def find(self, job: str, env: Variables, secrets: Variables) -> ProcessVariables:
        """Return the environment variables of a job's processes, with its secrets' current values.

        A secret that is marked with `MASK_ONLY` is hidden in the job's printed output, but is not
        set as a variable.
        """
        given = tuple(secret for secret in secrets if not secret[0].startswith(MASK_ONLY))
        inherited, values = await self._find_values(job, given)
        masked = [value for _, value in (*values, *find_passwords(env))]
        for secret in secrets:
            if secret not in given:
                with suppress(MissingSecret):  # A secret may be removed while its run is active.
                    _, hidden = await self._find_values(job, (secret,))
                    masked += dict(hidden).values()
        return ProcessVariables((*env, *values), inherited, Mask(masked), tuple(masked))

    async def _find_values(self, job: str, secrets: Variables) -> tuple[Variables, Variables]:
        """Return the environment that a job inherits, and the values of its secrets."""
        inherited: Variables = ()
        values: Variables = ()
        if self._program_environment is not None:
            current = tuple(self._program_environment().items())
            if current != self._latest:
                self._latest = current
            inherited = self._at_submission.setdefault(job, self._latest)
            values = secrets_from(dict(inherited), secrets)
        elif secrets:
            values = await self._look_up(secrets)
        return inherited, values
