"""Random datasets, each with the one query of DuckDB that it must equal.

Every table of the query has a column `RANK`. Rows must come in its order; where the rules promise
none, it is equal.
"""

import json
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count, groupby, islice
from random import Random
from typing import NamedTuple

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadQuery, Dataset, from_items, read, sql
from tests.differential import dataset_functions as functions
from tests.differential.dataset_columns import (
    IN_JSON,
    JOINABLE,
    KINDS,
    NAMES,
    aggregates,
    expressions,
)

RANK = "rank_of_row"
ORDERS = ["", " desc", " nulls first", " desc nulls first"]
TIMES = {"int", "float", "decimal", "date", "moment", "zoned", "duration", "text"}
"""The kinds of columns that joins are as of."""
ROWS_MAX = 3000
"""A step that gives more is drawn again."""


class Link(NamedTuple):
    """A dataset, its name in the query and in the program, and the kind of each column."""

    dataset: Dataset
    name: str
    columns: dict

    def __repr__(self):
        return self.name


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


def listed(names, *more):
    return ", ".join([*map(quoted, names), *more])


def schema_of(columns):
    return pa.schema({name: KINDS[kind].types[0] for name, kind in columns.items()})


def comparable(value):
    """Equal where SQL sees no difference. Numbers are exact, whatever their types."""
    if isinstance(value, dict):
        return tuple((name, comparable(value[name])) for name in sorted(value))
    if isinstance(value, pa.MonthDayNano):
        return timedelta(value.days, microseconds=value.nanoseconds // 1000)
    if isinstance(value, list):
        return tuple(map(comparable, value))
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC)
    return (repr(value),) if isinstance(value, bool) or value != value else value


class Chain:
    """Draws steps.

    Attributes:
        program: The calls so far, for the report of a failure.
        lacks_types: Whether a type is to be learnt from a column without any value.
    """

    def __init__(self, seed, database, folder, options, *, always_has_types=False):
        self._always_has_types = always_has_types
        self.random, self.program, self.lacks_types = Random(seed), [], False
        self._database, self._folder, self._options = database, folder, options
        self._tables, self._links, self._numbers = [], [], count()
        self._kinds = [*self._some(IN_JSON, 1, 2), *self._some(KINDS, 1, 2)]

    def expected(self, link):
        return self._query(f"FROM {link} ORDER BY {RANK}").to_arrow_table().to_pylist()

    def check(self, link, rows, limit=None):
        """Compare rows with all of the query's, or with the first."""
        expected, left = self.expected(link), map(comparable, rows)
        assert len(expected[:limit]) == len(rows), f"{len(rows)} of {len(expected)} rows"
        for _, tied in groupby(expected, lambda row: row.pop(RANK)):
            allowed = Counter(map(comparable, tied))
            found = Counter(islice(left, allowed.total()))
            assert found <= allowed, f"{found - allowed!s:.500} for {allowed - found!s:.500}"

    def grown(self, link, steps):
        """A link after so many more steps; few of them leave no row."""
        moves = self._moves()
        while steps:
            try:
                made = self.random.choice(moves)(link)
            except BadQuery as error:
                has_sort = any(".sort(" in line for line in self.program)
                if not (has_sort and "the order of a sort" in str(error)):
                    raise
                continue
            if made:
                (rows,) = self._query(f"SELECT count(*) FROM {made}").fetchall()[0]
                if rows <= ROWS_MAX and (rows or self._chance(0.25)):
                    self._links.append(link := made)
                    steps -= 1
        return link

    def source(self, columns=None, sizes=None, form=None):
        columns = columns or self._columns(self.random.randint(1, 4))
        may_filter = form is None
        sizes = sizes or self.random.choices([0, 1, 4, 12, 40], k=self.random.randint(1, 4))
        parts = [self._rows(columns, size) for size in sizes]
        rows, name = [row for part in parts for row in part], f"source{next(self._numbers)}"
        table = pa.Table.from_pylist(rows, schema_of(columns))
        ranks = pa.array(range(len(rows)), pa.int64())
        self._database.register("given", table.append_column(RANK, ranks))
        self._database.execute(f"CREATE OR REPLACE TABLE {name} AS FROM given")
        forms = ["parquet", "parquet", "items", "table"]
        form = form or self.random.choice(
            forms + ["jsonl"] * 3 * ({*columns.values()} <= {*IN_JSON})
        )
        paths = [self._folder / f"{name}-{number}.{form}" for number in range(len(parts))]
        schema = self._schema(name, columns) if form in ("items", "jsonl") else None
        for path, part in zip(paths, parts, strict=True):
            if form == "parquet":
                stored = self._stored(columns, part, is_whole=path == paths[-1])
                parquet.write_table(stored, path, row_group_size=self.random.choice([2, 5, 99]))
            elif form == "jsonl":
                lines = [*part[:1], *map(functions.drifted, part[1:])]
                path.write_text("".join(json.dumps(line) + "\n" for line in lines))
        if form in ("parquet", "jsonl"):
            dataset = read(paths, schema=schema)
        else:
            dataset = from_items(
                rows if form == "items" else table, schema=schema, tasks=len(parts)
            )
        self.program.append(f"{name}: {form} of {sizes} rows, {columns}, schema={bool(schema)}")
        self._links.append(link := Link(dataset, name, columns))
        return self.filter(link) if may_filter and form == "parquet" and self._chance(0.4) else link

    def filter(self, link):
        name, kind = self.random.choice([*link.columns.items()])
        column, operator = self._spelt(name), self.random.choice(["=", "<", "<=", ">", ">=", "<>"])
        texts = [f"{column} is not null", f"{column} {operator} $v"]
        for one in self._some(KINDS[kind].literals, 2, 2):
            texts += [f"{column} {operator} {one}", f"{one} {operator} {column}"]
        text = self.random.choice([" and ", " or "]).join(self._some(texts, 1, 2))
        value, variable = self.random.choice(KINDS[kind].values), f"value{next(self._numbers)}"
        self._database.register("given", pa.table([[value]], schema_of({"v": kind})))
        self._database.execute(f"SET VARIABLE {variable} = (FROM given)")
        query = f"FROM {link} WHERE " + text.replace("$v", f"getvariable('{variable}')")
        return self.then(link, query, link.columns, "filter", sql(text, v=value))

    def project(self, link):
        names = self._some([*link.columns, *self._names(2, link.columns)], 1, 2)
        texts, kinds, made = self._results(link, names, expressions)
        kept = [name for name in link.columns if name not in names]
        method, given = "with_columns", []
        if self._chance(0.5):
            method, kept = "select", (given := self._some(kept, 0, 3))
        query = f"SELECT {listed(kept, *made, RANK)} FROM {link}"
        columns = {name: link.columns[name] for name in kept} | kinds
        return self.then(link, query, columns, method, *given, **texts)

    def unnest(self, link):
        lists = [quoted(name) for name, kind in link.columns.items() if kind == "list"]
        (name,), text = self._names(1, link.columns), f"unnest({[*lists, '[1, 2]'][0]})"
        query = f"SELECT *, {text} AS {quoted(name)} FROM {link}"
        return self.then(link, query, link.columns | {name: "int"}, "with_columns", **{name: text})

    def aggregate(self, link):
        keys = self._keys(link, int(self._chance(0.7)))
        names = self._names(self.random.randint(1, 3), keys)
        texts, kinds, made = self._results(link, names, aggregates)
        query = f"SELECT {listed(keys, *made)}, 0 {RANK} FROM {link} GROUP BY ({listed(keys)})"
        columns = {key: link.columns[key] for key in keys} | kinds
        return self.then(self.grouped(link, keys), query, columns, "agg", **texts)

    def map_groups(self, link):
        keys, (name,) = self._keys(link, 0), self._names(1, link.columns)
        size = f"count(*) OVER (PARTITION BY {listed(keys) or 'true'}) AS {quoted(name)}"
        query = f"SELECT {listed(link.columns, size)}, 0 {RANK} FROM {link}"
        columns, function = link.columns | {name: "int"}, partial(functions.with_size, name)
        options = {"schema": self._schema(f"({query})", columns), **self._resources()}
        return self.then(
            self.grouped(link, keys), query, columns, "map_groups", function, **options
        )

    def distinct(self, link):
        if not (keys := self._keys(link, 0)):
            query = f"SELECT DISTINCT {listed(link.columns)}, 0 {RANK} FROM {link}"
            return self.then(link, query, link.columns, "distinct")
        decided = self._some(link.columns, 0, 5)
        keep = ", ".join(self._order(decided)) or None
        rows = f"{listed(link.columns)}, 0 {RANK} FROM {link} ORDER BY {keep or RANK}"
        query = f"SELECT DISTINCT ON ({listed(keys)}) {rows}"
        link = self.then(link, query, link.columns, "distinct", *keys, keep=keep)
        return self._renamed(link, {name: name for name in keys + decided})

    def sort(self, link, *order):
        order = order or self._order(self._some(link.columns, 1, 3))
        rank = f"rank() OVER (ORDER BY {', '.join(order)}) AS {RANK}"
        query = f"SELECT {listed(link.columns, rank)} FROM {link}"
        return self.then(link, query, link.columns, "sort", *order)

    def window(self, link):
        """Where the function sees the order of ties, only equal rows tie; see `test_windows.py`."""
        names, texts, kinds = self._names(self.random.randint(1, 2), link.columns), {}, {}
        for name in names:
            texts[name], kinds[name] = self._window(link, may_see_ties=name == names[0])
        made = [f"{texts[name]} AS {quoted(name)}" for name in names]
        query = f"SELECT {listed(link.columns, *made)}, 0 {RANK} FROM {link}"
        return self.then(link, query, link.columns | kinds, "with_columns", **texts)

    def best(self, link):
        rank = self.random.choice(["row_number", "rank", "dense_rank"])
        over = self._over(
            link, link.columns if rank == "row_number" else self._some(link.columns, 1, 2)
        )
        text = f"{rank}() over ({over}) {self.random.choice(['= 1', '= 2', '< 3', '<= 4', '> 2'])}"
        query = f"SELECT {listed(link.columns)}, 0 {RANK} FROM {link} QUALIFY {text}"
        return self.then(link, query, link.columns, "filter", text)

    def limit(self, link):
        link = self.sort(link, *self._order(self._some(link.columns, len(link.columns), 99)))
        link = self.random.choice([link, link, self.function(link) or link])
        count, offset = self.random.choice([0, 1, 5, 30]), self.random.choice([0, 0, 1, 7])
        query = f"FROM {link} ORDER BY {RANK} LIMIT {count} OFFSET {offset}"
        self.lacks_types |= (lacks := self._lacks_types(f"({query})", link.columns))
        return None if lacks else self.then(link, query, link.columns, "limit", count, offset)

    def tidy(self, link):
        old, *others = self._some(link.columns, 1, 2)
        if others and self._chance(0.5):
            columns = {name: kind for name, kind in link.columns.items() if name != old}
            query = f"SELECT {listed(columns, RANK)} FROM {link}"
            return self.then(link, query, columns, "drop", old)
        names = (
            {others[0]: old, old: others[0]} if others else {self._names(1, link.columns)[0]: old}
        )
        new = {old: name for name, old in names.items()}
        columns = {new.get(name, name): kind for name, kind in link.columns.items()}
        made = (f"{quoted(name)} AS {quoted(new.get(name, name))}" for name in link.columns)
        return self.then(
            link, f"SELECT {listed([], *made, RANK)} FROM {link}", columns, "rename", **names
        )

    def split(self, link):
        """The parts together are the whole, although later steps want other columns of each."""
        name, seed = f"step{next(self._numbers)}", self.random.randrange(9)
        self.program.append(f"{name} = the union of {link}.split(0.3, 0.5, 0.2, seed={seed})")
        self._tables.append(f"{name} AS (SELECT * REPLACE (0 AS {RANK}) FROM {link})")
        return Link(
            Dataset.union(*link.dataset.split(0.3, 0.5, 0.2, seed=seed)), name, link.columns
        )

    def free_join(self, link):
        """A join with a suffix, perhaps without keys, and with a condition or as of a column."""
        keys = self._keys(link, 0)[: self.random.choice([0, 1, 1, 2])]
        rest = [name for name in link.columns if name not in keys]
        other = self.random.choice([link, self.source(dict(link.columns))])
        other = self._renamed(other, {name: name for name in link.columns})
        suffix, how = (
            f"_{next(self._numbers)}",
            self.random.choice(["inner", "left", "right", "full", "semi", "anti"]),
        )
        tests, right, options = [f"l.{quoted(k)} = r.{quoted(k)}" for k in keys], other, {}
        compared = self.random.choice(rest) if rest else None
        if compared and link.columns[compared] in TIMES and self._chance(0.5):
            how, options = self.random.choice(["inner", "left"]), {"asof": compared}
            order = ", ".join(f"{quoted(name)} DESC" for name in other.columns)
            latest = f"DISTINCT ON ({listed([*keys, compared])})"
            right = f"(SELECT {latest} * FROM {other} ORDER BY {order})"
            tests.append(f"l.{quoted(compared)} >= r.{quoted(compared)}")
        elif compared and self._chance(0.7):
            sign = self.random.choice(["<", ">=", "<>", "is distinct from"])
            options = {"where": f"{quoted(compared)} {sign} {quoted(compared + suffix)}"}
            tests.append(f"l.{quoted(compared)} {sign} r.{quoted(compared)}")
        elif not keys:
            how = "inner"
        own = {"full": "coalesce(l.{0}, r.{0}) AS {0}", "right": "r.{0}"}.get(how, "l.{0}")
        added = {} if how in ("semi", "anti") else {name + suffix: name for name in rest}
        selected = [
            (own if name in keys else "l.{0}").format(quoted(name)) for name in link.columns
        ]
        selected += [f"r.{quoted(old)} AS {quoted(new)}" for new, old in added.items()]
        joined = f"{link} l {'ASOF' * ('asof' in options)} {how} JOIN {right} r"
        joined += f" ON {' AND '.join(tests) or 'true'}"
        query = f"SELECT {', '.join(selected)}, 0 {RANK} FROM {joined}"
        columns = link.columns | {new: link.columns[old] for new, old in added.items()}
        options |= {"suffix": suffix, "broadcast": self._hint(how)}
        how = how if tests else "cross"
        return (
            self.then(link, query, columns, "join", other, keys, how, **options)
            if len(columns) < 12
            else None
        )

    def group_by_expression(self, link):
        name, count = (
            self.random.choice([*link.columns, *self._names(1, link.columns)]),
            self._names(1, link.columns)[0],
        )
        texts, kinds, (made,) = self._results(link, [name], expressions)
        counted = f"count({quoted(name if name in link.columns else next(iter(link.columns)))})"
        query = f"SELECT {made}, {counted} AS {quoted(count)}, 0 {RANK} FROM {link} GROUP BY 1"
        groups = Link(link.dataset.group_by(**texts), f"{link}.group_by(**{texts})", link.columns)
        return (
            None
            if name == count
            else self.then(groups, query, kinds | {count: "int"}, "agg", **{count: counted})
        )

    def function(self, link):
        name, is_bare = self.random.choice([*link.columns]), [*link.columns] == ["value"]
        query, options = f"FROM {link}", self._resources()
        method = self.random.choice(["filter", "map", "flat_map", "map_batches"])
        if method in ("map", "flat_map") and link.columns == {"value": "struct"}:
            return None  # a dictionary that is returned is a row
        if method in ("filter", "flat_map"):
            function = functions.has_value if method == "filter" else functions.twice_or_never
            function = partial(function, name, is_bare)
            query += f" WHERE {quoted(name)} IS NOT NULL"
            query += f" UNION ALL {query}" * (method == "flat_map")
        elif is_bare or self._lacks_types(link, link.columns) or self._chance(0.3):
            function = functions.same
        else:
            function = functions.drifted if method == "map" else functions.each_drifted
        if method == "map_batches":
            options["rows"] = self.random.choice([2, 7, 1000])
        if method != "filter":
            options["schema"] = self._schema(f"({query})", link.columns)
        elif self._lacks_types(f"({query})", link.columns):
            return None
        return self.then(link, query, link.columns, method, function, **options)

    def join(self, link):
        keys = self._keys(link, 1)
        other = self._other({key: self._partner(link.columns[key]) for key in keys}, link)
        on = {}
        for key in keys:
            for name, kind in other.columns.items():
                kinds = {kind, link.columns[key]}
                if name not in on.values() and (
                    len(kinds) == 1 or any(map(kinds.issubset, JOINABLE))
                ):
                    on.setdefault(key, name)
        if not on:
            return None
        how = self.random.choice(["inner", "inner", "left", "full", "semi", "anti"])
        common = [a for a, b in on.items() if a == b and link.columns[a] == other.columns[b]]
        added = {}
        if how not in ("semi", "anti"):
            names = [*dict.fromkeys([*on.values(), *other.columns])][:4]
            fresh = self._names(len(names), link.columns | other.columns)
            new = {n: fresh.pop() if n in link.columns and n not in common else n for n in names}
            other, on = self._renamed(other, new), {a: new[b] for a, b in on.items()}
            added = {name: kind for name, kind in other.columns.items() if name not in common}
        merged = "coalesce(l.{0}, r.{0}) AS {0}" if how == "full" else "l.{0}"
        selected = [(merged if n in common else "l.{0}").format(quoted(n)) for n in link.columns]
        equal = " AND ".join(f"l.{quoted(a)} = r.{quoted(b)}" for a, b in on.items())
        query = (
            f"SELECT {listed(added, *selected)}, 0 {RANK} "
            f"FROM {link} l {how} JOIN {other} r ON {equal}"
        )
        sent = self._hint(how)
        return self.then(link, query, link.columns | added, "join", other, on, how, broadcast=sent)

    def union(self, link):
        other = self._other(dict(self._some(link.columns.items(), 1, 4)), link)
        if (columns := link.columns | other.columns) != other.columns | link.columns:
            return None
        both = f"FROM {link} UNION ALL BY NAME FROM {other}"
        query = f"SELECT {listed(columns)}, 0 {RANK} FROM ({both})"
        return self.then(link, query, columns, "union", other)

    def persist(self, link):
        return self.then(link, f"FROM {link}", link.columns, "persist", **self._options)

    def grouped(self, link, keys):
        return Link(link.dataset.group_by(*keys), f"{link}.group_by(*{keys})", link.columns)

    def then(self, link, query, columns, method, /, *arguments, **options):
        """Call a method, and add the table that equals its result."""
        name = f"step{next(self._numbers)}"
        shown = {key: ... if isinstance(one, pa.Schema) else one for key, one in options.items()}
        self.program.append(f"{name} = {link}.{method}(*{arguments}, **{shown})")
        self._tables.append(f"{name} AS ({query})")
        arguments = [one.dataset if isinstance(one, Link) else one for one in arguments]
        return Link(getattr(link.dataset, method)(*arguments, **options), name, columns)

    def _moves(self):
        moves = [self.filter, self.project, self.aggregate, self.join, self.function] * 3
        moves += [self.join, self.unnest, self.persist, self.split, self.group_by_expression]
        moves += [self.window, self.best, self.limit, self.tidy, self.free_join] * 2
        return moves + [self.union, self.distinct, self.sort, self.map_groups] * 2

    def _window(self, link, *, may_see_ties):
        """The SQL of a window function, and the kind of its result."""
        name, kind = self.random.choice([*link.columns.items()])
        by_peers = dict.fromkeys(["rank()", "dense_rank()", "count({0})"], "int") | {
            "max({0})": kind
        }
        by_rows = dict.fromkeys(["lag({0})", "lead({0}, 2)", "last_value({0})", "min({0})"], kind)
        by_rows |= dict.fromkeys(["row_number()", "ntile(3)"], "int")
        sees_ties = may_see_ties and self._chance(0.5)
        call, made = self.random.choice([*(by_rows if sees_ties else by_peers).items()])
        order = link.columns if sees_ties else self._some(link.columns, 0, 2)
        frames = [
            "",
            "",
            " rows between 2 preceding and 1 following" if sees_ties else " groups 1 preceding",
        ]
        frame = self.random.choice(frames) if order else ""
        return f"{call.format(self._spelt(name))} over ({self._over(link, order)}{frame})", made

    def _over(self, link, order):
        keys = [
            quoted(key) + self.random.choice(["", "", " is null"]) for key in self._keys(link, 0)
        ]
        partitions = f"partition by {', '.join(keys)} " * bool(keys)
        return partitions + f"order by {', '.join(self._order(order))}" * bool(order)

    def _hint(self, how):
        return self.random.choice([None, False, False, how != "full"])

    def _query(self, text):
        tables = f"WITH {', '.join(self._tables)} " if self._tables else ""
        return self._database.sql(tables + text)

    def _chance(self, share):
        return self.random.random() < share

    def _some(self, items, least, most):
        return self.random.sample([*items], min(len(items), self.random.randint(least, most)))

    def _names(self, number, taken):
        free = [name for name in NAMES if name not in taken]
        free += [f"n{next(self._numbers)}" for _ in range(number - len(free))]
        return self.random.sample(free, number)

    def _columns(self, number, taken=()):
        return {name: self.random.choice(self._kinds) for name in self._names(number, taken)}

    def _spelt(self, name):
        return quoted(name.upper() if name.isascii() and self._chance(0.2) else name)

    def _keys(self, link, least):
        """Often the first columns, so that steps have the same keys and may skip a shuffle."""
        keys = self._some(link.columns, least, 2)
        return [*link.columns][: len(keys)] if self._chance(0.6) else keys

    def _order(self, names):
        return [self._spelt(name) + self.random.choice(ORDERS) for name in names]

    def _resources(self):
        return self.random.choice([{}, {}, {"cpus": 1}])

    def _partner(self, kind):
        others = sorted(one for family in JOINABLE if kind in family for one in family)
        return self.random.choice([kind] * 3 + others)

    def _other(self, columns, link):
        """The second input of a step: a dataset that is used already, or one with these columns."""
        if self._chance(0.4):
            other = self.random.choice(self._links)
        else:
            other = self.source(columns | self._columns(self.random.randint(0, 2), link.columns))
        return self.grown(other, int(self._chance(0.4)))

    def _renamed(self, link, names):
        if names == {name: name for name in link.columns}:
            return link
        made = (f"{quoted(old)} AS {quoted(new)}" for old, new in names.items())
        columns = {new: link.columns[old] for old, new in names.items()}
        kept = [old for old, new in names.items() if old == new]
        texts = {new: quoted(old) for old, new in names.items() if old != new}
        query = f"SELECT {listed([RANK], *made)} FROM {link}"
        return self.then(link, query, columns, "select", *kept, **texts)

    def _results(self, link, names, choices):
        """For new columns: their SQL, their kinds, and their terms in the query."""
        texts, kinds = {}, {}
        for name in names:
            kind = self.random.choice([*link.columns.values()])
            alike = [self._spelt(one) for one in link.columns if link.columns[one] == kind]
            text, kinds[name] = self.random.choice([*choices(kind).items()])
            texts[name] = text.format(*self.random.choices(alike, k=2))
        casts = {name: "::BIGINT" * (kind == "int") for name, kind in kinds.items()}
        return texts, kinds, [f"({texts[n]}){casts[n]} AS {quoted(n)}" for n in names]

    def _rows(self, columns, size):
        """The rows of one file, in which a column may be all null, skewed, or spread widely."""
        cells = []
        for kind in columns.values():
            pool = [None, *KINDS[kind].values]
            pools = [pool, pool, self._some(pool, 1, 3), pool + pool[1:2] * 30, [None]]
            pools += [range(300)] * (kind == "int")
            cells.append(self.random.choices(self.random.choice(pools), k=size))
        return [dict(zip(columns, row, strict=True)) for row in zip(*cells, strict=True)]

    def _stored(self, columns, rows, *, is_whole):
        """A file's table: columns in any order and narrower types, and maybe not those of nulls."""
        arrays = {}
        for name in self.random.sample([*columns], len(columns)):
            types = KINDS[columns[name]].types
            array = pa.array([row[name] for row in rows], types[0])
            is_needed = is_whole or name != [*columns][-1]  # Two absences would suggest a rename.
            if is_needed or not arrays or array.null_count < len(rows) or self._chance(0.3):
                with suppress(pa.ArrowInvalid):
                    array = array.cast(self.random.choice(types[:2] if is_whole else types))
                arrays[name] = array
        return pa.table(arrays)

    def _lacks_types(self, table, columns):
        parts = {"list": ["list_max({0})"], "struct": ["{0}['x']", "{0}['y']"]}
        cells = (
            t.format(quoted(n)) for n, kind in columns.items() for t in parts.get(kind, ["{0}"])
        )
        counts = ", ".join(f"count({cell})" for cell in cells)
        return 0 in self._query(f"SELECT {counts} FROM {table}").fetchall()[0]

    def _schema(self, table, columns):
        """The `schema=` for these rows; mostly none, if they show their types."""
        lacks = self._lacks_types(table, columns)
        if self._chance(0.9 if lacks else 0.3) or (lacks and self._always_has_types):
            return schema_of(columns)
        self.lacks_types |= lacks
        return None
