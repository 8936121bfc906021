"""DuckDB as the parser and evaluator of expressions."""
