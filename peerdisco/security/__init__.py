"""Node identity, the cluster secret and the keys derived from it, tokens, certificates.

Pure functions over bytes. Start with `secrets.py`, which lists every key there is.
"""
