"""Unpickling of untrusted records, without running code that came with them."""
