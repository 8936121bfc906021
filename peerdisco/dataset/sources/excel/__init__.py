"""Excel workbooks as a source of datasets. Start with `source.py`."""
