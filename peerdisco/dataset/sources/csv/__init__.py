"""The CSV source, whose column types are inferred from a sample and verified by tasks."""
