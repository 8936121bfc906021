"""The command-line options that all benchmarks that compare systems share."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Collection


def comparison_parser(
    description: str | None, parts: Collection[str], peers: Collection[str], limit_s: float
) -> argparse.ArgumentParser:
    """Build a parser for `--only`, `--peers`, `--size` and `--limit`. The first two yield lists."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for option, known in (("--only", parts), ("--peers", peers)):
        parser.add_argument(
            option, type=among(known), default=",".join(known), help="default: %(default)s"
        )
    parser.add_argument("--size", type=float, default=1.0, help="of the inputs, times the usual")
    parser.add_argument(
        "--limit", type=float, default=limit_s, help="seconds for one work: %(default)s"
    )
    return parser


def among(known: Collection[str]) -> Callable[[str], list[str]]:
    """Return an argparse `type` that parses a comma-separated list of names from `known`."""

    def names(text: str) -> list[str]:
        chosen = list(filter(None, text.split(",")))
        if unknown := [name for name in chosen if name not in known]:
            raise argparse.ArgumentTypeError(
                f"there is no {', '.join(unknown)}; there are {', '.join(known)}"
            )
        return chosen

    return names
