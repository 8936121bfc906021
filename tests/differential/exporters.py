"""How real programs spell tables as CSV, and tables of values for them to spell."""

from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta


@dataclass(frozen=True)
class Exporter:
    delimiter: str = ","
    point: str = "."
    gap: str = ""
    """Between thousands."""
    missing: str = ""
    booleans: tuple = ("false", "true")
    day: str = "%Y-%m-%d"
    clock: str = " %H:%M:%S"
    zone: str | None = None
    decimals: int | None = None
    """Without a number, floats are as short as they can be."""
    drops_point: bool = True
    """Whether 2.0 is written as 2."""
    quotes_texts: bool = False
    line_end: str = "\n"
    encoding: str = "utf-8"

    def file(self, columns):
        header = [self.text(name) for name in columns]
        rows = ([*map(self.field, row)] for row in zip(*columns.values(), strict=True))
        lines = (self.delimiter.join(row) + self.line_end for row in (header, *rows))
        return "".join(lines).encode(self.encoding)

    def field(self, value):
        if isinstance(value, str):
            return self.text(value)
        spelled = self.spelled(value)
        return f'"{spelled}"' if self.delimiter in spelled else spelled

    def text(self, text):
        if self.quotes_texts or set(text) & set(self.delimiter + '"\n'):
            return '"' + text.replace('"', '""') + '"'
        return text

    def spelled(self, value):
        match value:
            case None:
                return self.missing
            case bool():
                return self.booleans[value]
            case int() | float():
                is_fixed = self.decimals and isinstance(value, float)
                text = f"{value:,.{self.decimals}f}" if is_fixed else f"{value:,}"
                text = text.removesuffix(".0") if self.drops_point else text
                return text.translate(str.maketrans({".": self.point, ",": self.gap}))
            case datetime():
                return value.strftime(self.day + self.clock) + (self.zone or "")
            case date():
                return value.strftime(self.day)
        return value


_SHEET = Exporter(booleans=("FALSE", "TRUE"), line_end="\r\n", encoding="utf-8-sig")
_GERMAN = replace(_SHEET, delimiter=";", point=",", day="%d.%m.%Y")
EXPORTERS = {
    "spreadsheet, US": replace(_SHEET, day="%m/%d/%Y"),
    "spreadsheet, UK, formatted": replace(_SHEET, day="%d/%m/%Y", gap=",", decimals=3),
    "spreadsheet, German": _GERMAN,
    "spreadsheet, German, formatted": replace(_GERMAN, gap=".", decimals=3),
    "spreadsheet, German, as text": replace(_GERMAN, delimiter="\t", encoding="utf-16"),
    "spreadsheet, French": replace(_GERMAN, gap="\u202f", day="%d/%m/%Y"),
    "spreadsheet, Swiss": replace(_GERMAN, point=".", gap="'"),
    "spreadsheet online, Dutch": replace(_SHEET, point=",", day="%d-%m-%Y"),
    "R": Exporter(missing="NA", booleans=("FALSE", "TRUE"), quotes_texts=True),
    "R, with semicolons": Exporter(";", ",", missing="NA", quotes_texts=True),
    "pandas": Exporter(booleans=("False", "True"), drops_point=False),
    "PostgreSQL": Exporter(zone="+00"),
    "PostgreSQL, as text": Exporter("\t", missing="\\N", zone="+00"),
    ".NET": Exporter(booleans=("False", "True"), clock="T%H:%M:%S.%f0", zone="+00:00"),
    "Spark": Exporter(clock="T%H:%M:%S.000", zone="Z", drops_point=False),
}


def _moment(draws, exporter):
    start = datetime(2026, 1, 1, tzinfo=UTC if exporter.zone else None)
    return start + timedelta(seconds=draws.randrange(draws.choice([10**6, 10**8])))


def _parts(draws, mark, count, values):
    return mark.join(str(draws.choice(values)) for _ in range(count))


KINDS = {
    "count": lambda draws, _: draws.randrange(-9, 10 ** draws.choice([1, 4, 7])),
    "weight": lambda draws, _: draws.randrange(8, 800) / 8,
    "toll": lambda draws, _: float(draws.randrange(5)),
    "flag": lambda draws, _: draws.random() < 0.5,
    "day": lambda draws, exporter: _moment(draws, exporter).date(),
    "moment": _moment,
    "word": lambda draws, _: draws.choice(["tea", "a, b; c", 'a 5" nail', "two\nlines", "Zürich"]),
    "postcode": lambda draws, _: f"0{draws.randrange(1000, 9999)}",
    "diagnosis": lambda draws, _: f"0{draws.randrange(10, 99)}.{draws.choice([1, 10])}",
    "address": lambda draws, _: _parts(draws, ".", 4, range(100, 256)),
}
"""For each kind of column, a function that draws a value."""
ODD = {
    "count": [2.5, 1.125, "-", "007"],
    "toll": [2.5, 1.125],
    "weight": ["n. a."],
    "day": ["soon"],
    "word": [12],
}


def column_of(draws, exporter, kind, count):
    """Values of a kind. They may begin late, have gaps, and have an odd one anywhere."""
    start = draws.choice([0, 0, draws.randrange(count)])
    values = [
        None if row < start or draws.random() < 0.1 else KINDS[kind](draws, exporter)
        for row in range(count)
    ]
    if kind in ODD and draws.random() < 0.5:
        values[draws.randrange(count)] = draws.choice(ODD[kind])
    return values
