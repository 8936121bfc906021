"""The command-line options that all benchmarks that compare systems share."""

import argparse
from collections.abc import Callable, Collection


def build_comparison_parser(
    description: str | None, parts: Collection[str], peers: Collection[str], limit_s: float
) -> argparse.ArgumentParser:
    """Build the argument parser for a benchmark that compares systems.

    Its options are `--only`, `--peers`, `--size` and `--limit`. The values of `--only` and
    `--peers` are parsed as lists.
    """
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_list_option(parser, "--only", parts, "the parts to run")
    add_list_option(parser, "--peers", peers, "the systems to compare with")
    parser.add_argument("--size", type=float, default=1.0, help="factor for the size of the inputs")
    parser.add_argument(
        "--limit", type=float, default=limit_s, help="timeout per workload in seconds (%(default)s)"
    )
    return parser


def add_list_option(
    parser: argparse.ArgumentParser, option: str, known: Collection[str], meaning: str
) -> None:
    """Add an option that takes a comma-separated list of names from `known`, by default all."""
    parser.add_argument(
        option, type=among(known), default=",".join(known), help=f"{meaning} (%(default)s)"
    )


def among(known: Collection[str]) -> Callable[[str], list[str]]:
    """Return an argparse `type` that parses a comma-separated list of names from `known`."""

    def parse_names(text: str) -> list[str]:
        chosen = list(filter(None, text.split(",")))
        unknown = [name for name in chosen if name not in known]
        if unknown:
            raise argparse.ArgumentTypeError(
                f"unknown name: {', '.join(unknown)}; choose from {', '.join(known)}"
            )
        return chosen

    return parse_names
