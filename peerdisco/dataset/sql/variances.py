"""SQL for the partial aggregation of variances and standard deviations.

Each task sends the count, the mean, and the sum of squared deviations from that mean. The merge
adds the squared deviations of these means from the overall mean. No step subtracts two large sums
of squares, so a large offset in the values costs no more precision than in a single pass.
"""

from collections.abc import Sequence

from peerdisco.dataset.sql.engine import quoted

VARIANCES = ("stddev", "stddev_samp", "stddev_pop", "variance", "var_samp", "var_pop")


def list_parts(number: int, arguments: str) -> dict[str, str]:
    """Return the SQL of each partial result of the aggregate call `number`, by column name."""
    count, mean, squares, _ = _names(number)
    least, most = (f"({function}{arguments})::DOUBLE" for function in ("min", "max"))
    return {
        count: f"count{arguments}",
        # A rounded average of equal values would make their variance differ from 0.
        mean: f"least(greatest(avg{arguments}, {least}), {most})",
        squares: f"var_pop{arguments} * count{arguments}",
    }


def add_overall_means(table: str, keys: Sequence[str], numbers: Sequence[int]) -> str:
    """Return a subquery that adds the mean of the whole group to each row of partial results.

    There is one such column for each aggregate call in `numbers`.
    """
    window = f"OVER (PARTITION BY {', '.join(map(quoted, keys))})" if keys else "OVER ()"
    columns = []
    for number in numbers:
        count, mean, _, overall = map(quoted, _names(number))
        columns.append(f"sum({mean} * {count}) {window} / sum({count}) {window} AS {overall}")
    return f"(SELECT *, {', '.join(columns)} FROM {table})" if columns else table  # noqa: S608


def merge_parts(number: int, function: str) -> str:
    """Return the SQL that merges partial results into a variance or a standard deviation.

    It reads the columns of the subquery from `add_overall_means`.
    """
    count, mean, squares, overall = map(quoted, _names(number))
    deviations = f"sum({count} * ({mean} - {overall}) * ({mean} - {overall}))"
    is_level = f"sum({count}) = 1 OR max({mean}) - min({mean}) = 0"
    total = f"sum({squares}) + if({is_level}, 0, {deviations})"
    divisor = f"sum({count})" if function.endswith("_pop") else f"nullif(sum({count}) - 1, 0)"
    # An overflow can leave a negative infinity, whose square root would be an error.
    variance = f"abs({total}) / {divisor}"
    return f"sqrt({variance})" if function.startswith("stddev") else variance


def _names(number: int) -> list[str]:
    return [f"peerdisco: {part} {number}" for part in ("count", "mean", "part", "overall mean")]
