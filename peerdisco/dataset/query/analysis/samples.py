"""Analysis of USING SAMPLE and TABLESAMPLE."""

from dataclasses import replace

from peerdisco.dataset.arguments import build_samples
from peerdisco.dataset.plan.sampling import make_independent, plan_sample
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.relations import (
    ASCENDING,
    Ordering,
    Relation,
    Scan,
    SortKey,
    extend,
    restrict,
)
from peerdisco.dataset.query.trees import template
from peerdisco.dataset.sql.expressions import Tree


def apply_sample(rows: Relation, sample: Tree | None, names: Names) -> Relation:
    """Return a sample of a relation, or the relation itself if `sample` is None."""
    if sample is None:
        return rows
    size = sample["sample_size"]["value"]
    has_seed = sample["seed"] >= 0
    if sample["is_percentage"] == (sample["method"] == "Reservoir"):
        refuse("this method for a sample of this size", "write USING SAMPLE 10% or 100 ROWS")
    if has_seed:
        if not (sample["is_percentage"] and isinstance(rows, Scan) and rows.is_table):
            refuse(
                "a sample with a seed, except for a percentage of one table",
                "write FROM t TABLESAMPLE 10% (bernoulli, 1), or leave out the seed",
            )
        (draw,) = build_samples(rows.node, [size / 100], sample["seed"])
        node = plan_sample(rows.node, make_independent(draw, rows.node))
        return replace(rows, node=replace(node, schema=rows.node.schema))
    if sample["is_percentage"]:
        return restrict(rows, [template(f"random() < {size / 100!r}")])
    rank = names.allocate("sample_rank")
    return Ordering([extend(rows, {rank: template("random()")})], [SortKey(rank, ASCENDING)], size)
