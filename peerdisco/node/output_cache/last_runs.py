"""Explains cache misses by comparing a stage with the previous job of the same name and owner.

A stage's *recipe* is its fingerprint, which consists of named parts. One small register for each
owner, job name and stage stores the latest recipe. The register outlives the cache entries.
"""

from contextlib import suppress

from peerdisco.messages import JobSpec, Recipe
from peerdisco.node.output_cache.names import hash_parts, plain_name
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht import Registers

PREFIX = "reuse/run/"
PARTS_NAMED_MAX = 8


class LastRun(Message, frozen=True, array_like=True):
    """The fingerprint that a stage had in the latest job with a given name.

    It is kept in order to explain cache misses.

    `change` explains why that job could not reuse the outputs of the job before it. It is stored so
    that a new coordinator reports the same explanation after a failover.
    """

    job: str
    recipe: Recipe
    change: str


async def note_run(registers: Registers, spec: JobSpec, stage: int, *, is_empty: bool) -> str:
    """Save a stage's fingerprint, and explain any change since the previous job.

    The previous job is the latest one with the same name.

    Returns an explanation of why the stage cannot reuse that job's cached outputs, or "".
    `is_empty` tells whether the stage's cache has no entries. Raises Unavailable.
    """
    assert spec.reuse is not None
    recipe = spec.reuse.recipes[stage]
    stage_name = spec.stages[stage].name
    key = PREFIX + hash_parts(spec.owner, plain_name(spec.name), stage_name)
    found = await registers.read(key)
    change = ""
    if found is not None:
        with suppress(BadMessage):
            last = decode(found.value, LastRun)
            if last.job == spec.name:
                return last.change
            if last.recipe.key != recipe.key:
                parts = _changed_parts(last.recipe, recipe)
                change = f"Changed in stage {stage_name} since job {last.job}: {parts}"
            # After a stage that makes decisions, this stage may never have had any tasks.
            elif is_empty and not any(earlier.decisions for earlier in spec.stages[:stage]):
                change = (
                    f"Stage {stage_name} is as in job {last.job}, but nothing of it is cached: "
                    "its outputs have expired, were dropped, or were never stored"
                )
    # A lost compare-and-set is not retried. If two jobs start together, either may be the latest.
    run = encode(LastRun(job=spec.name, recipe=recipe, change=change))
    await registers.compare_and_set(key, found.version if found else 0, run)
    return change


def _changed_parts(before: Recipe, now: Recipe) -> str:
    old = dict(before.parts)
    new = dict(now.parts)
    names = [name for name in old if name in new and old[name] != new[name]]
    names += [f"{name} (new)" for name in new if name not in old]
    names += [f"{name} (gone)" for name in old if name not in new]
    if len(names) > PARTS_NAMED_MAX:
        names[PARTS_NAMED_MAX:] = [f"and {len(names) - PARTS_NAMED_MAX} more"]
    # The sharing of objects is the only difference that no named part records.
    return ", ".join(names) or "which objects its functions and params share"
