"""Random SQL queries with deterministic results, over tables with nulls and an empty table.

Every table and every generated subquery in FROM has the columns `a`, `b`, `s` and `d`, so any
construct can be nested in any other.
"""

from decimal import Decimal
from itertools import count
from random import Random

import pyarrow as pa

COMPARISONS = ("=", "=", "=", "<", ">=", "<>")
JOINS = ("join", "left join", "left join", "right join", "full join")
SET_OPERATIONS = ("union", "union all", "intersect", "intersect all", "except", "except all")


def make_tables(seed):
    random = Random(f"tables {seed}")

    def table(rows, integer):
        def column(values, data_type):
            return pa.array(random.choices([*values, None], k=rows), data_type)

        return pa.table(
            {
                "id": pa.array(range(rows), pa.int64()),
                "a": column(range(4), integer),
                "b": column(range(3), pa.int32()),
                "s": column(["a", "b", "B", ""], pa.string()),
                "d": column(map(Decimal, ["0.5", "1", "2"]), pa.decimal128(5, 2)),
            }
        )

    return {"t": table(14, pa.int32()), "u": table(9, pa.int64()), "e": table(0, pa.int16())}


class Generator:
    """Writes one query. `scope` is always a list of the table aliases that are visible."""

    def __init__(self, seed):
        self.random = Random(f"query {seed}")
        self.numbers = count()
        self.tables = ["t", "t", "t", "u", "u", "u", "e"]

    def pick(self, *options):
        """Choose an option, and call it if it is a function."""
        option = self.random.choice(options)
        return option() if callable(option) else option

    def chance(self, probability):
        return self.random.random() < probability

    def statement(self):
        if self.chance(0.75):
            return self.query(2, [])
        definition = self.query(1, [])
        self.tables += ["w"] * 6
        return f"with w as ({definition}) {self.query(1, [])}"

    def query(self, depth, outer):
        if depth and self.chance(0.15):
            sides = [f"({self.query(depth - 1, outer)})" for _ in range(2)]
            text = f" {self.pick(*SET_OPERATIONS)} ".join(sides)
        else:
            text = self.select(depth, outer)
        if self.chance(0.15):
            text += f" order by 2 desc, 1 nulls first, 3, 4 limit 4 offset {self.pick(0, 1)}"
        return text

    def select(self, depth, outer):
        rows, own = self.rows(depth, outer)
        table = self.pick(*own)
        if self.chance(0.3):
            groupings = [
                "{}",
                "grouping sets ({})",
                *([] if outer else ["rollup ({})", "cube ({})"]),
            ]
            grouping = self.pick(*groupings).format(f"{table}.a, {table}.s")
            having = self.pick("", "", " having count(*) > 1", f" having {table}.a is null")
            outputs = f"{table}.a, {self.aggregate(own)} as b, {table}.s, max({table}.d) as d"
            return f"select {outputs} {rows} group by {grouping}{having}"
        second = self.window(own) if self.chance(0.2) else self.number(0, own + outer)
        outputs = f"{self.number(depth, own + outer)} as a, {second} as b, {table}.s, {table}.d"
        qualify = f" qualify {self.window(own)} <= 2" if self.chance(0.1) else ""
        return f"select {self.pick('', '', 'distinct ')}{outputs} {rows}{qualify}"

    def rows(self, depth, outer):
        """Return FROM and WHERE, and the aliases that they define."""
        text, alias = self.table(depth, outer)
        own = [alias]
        conditions = []
        for _ in range(self.pick(0, 0, 1) if outer else self.pick(0, 1, 1, 2)):
            table, alias = self.table(depth, [])
            link = self.link([alias], own)
            own.append(alias)
            if self.chance(0.3):
                text += f" cross join {table}"
                conditions.append(link)
            else:
                extra = f" and {self.condition(0, own)}" if self.chance(0.4) else ""
                text += f" {self.pick(*(JOINS[:3] if outer else JOINS))} {table} on {link}{extra}"
        if outer and self.chance(0.8):
            conditions.append(self.link(own, outer))
        if self.chance(0.6):
            conditions.append(self.condition(depth, own + outer))
        where = f" where {' and '.join(conditions)}" if conditions else ""
        return f"from {text}{where}", own

    def table(self, depth, outer):
        alias = f"x{next(self.numbers)}"
        is_nested = depth and self.chance(0.25)
        table = f"({self.query(depth - 1, outer)})" if is_nested else self.pick(*self.tables)
        return f"{table} {alias}", alias

    def link(self, left, right):
        ours, theirs = self.pick("aa", "ab", "bb", "ss", "da")
        operator = self.pick(*COMPARISONS, "=", "is not distinct from")
        return f"({self.pick(*left)}.{ours} {operator} {self.pick(*right)}.{theirs})"

    def column(self, scope):
        return f"{self.pick(*scope)}.{self.pick('a', 'b')}"

    def number(self, depth, scope):
        if depth and self.chance(0.35):
            return self.pick(
                lambda: self.scalar(depth, scope), lambda: f"({self.condition(depth, scope)})::int"
            )
        column = self.column(scope)
        return self.pick(
            column, column, f"coalesce({column}, 1)", f"{column} + {self.column(scope)}"
        )

    def aggregate(self, scope):
        calls = ("count(*)", "count({})", "sum({})", "min({})", "count(distinct {})", "max({}) + 1")
        return self.pick(*calls).format(self.column(scope))

    def window(self, scope):
        call = self.pick("rank()", "dense_rank()", "count(*)", f"sum({self.column(scope)})")
        return f"{call} over (partition by {self.number(0, scope)} order by {self.column(scope)})"

    def subquery_rows(self, depth, scope):
        return self.rows(depth - 1, scope if self.chance(0.7) else [])

    def scalar(self, depth, scope):
        rows, own = self.subquery_rows(depth, scope)
        if self.chance(0.25):
            return f"(select {self.column(own)} {rows} order by 1 desc limit 1)"
        return f"(select {self.aggregate(own)} {rows}{self.pick('', '', ' having count(*) < 2')})"

    def condition(self, depth, scope):
        if self.chance(0.25):
            operands = self.condition(depth, scope), self.condition(0, scope)
            return self.pick("({} or {})", "({} or {})", "({} and {})", "not ({} and {})").format(
                *operands
            )
        left = self.number(0, scope)
        operator = self.pick(*COMPARISONS)
        if not depth or self.chance(0.3):
            test = self.pick(
                "is null", "is not null", "in (1, 2)", "between 0 and 2", f"{operator} 1"
            )
            return self.pick(f"({left} {test})", self.link(scope, scope))
        if self.chance(0.25):
            return f"({left} {operator} {self.scalar(depth, scope)})"
        rows, own = self.subquery_rows(depth, scope)
        quantifier = self.pick("in", "not in", f"{operator} any", f"{operator} all")
        test = self.pick("exists", "not exists", f"{left} {quantifier}", f"{left} {quantifier}")
        return f"({test} (select {self.column(own)} {rows}))"
