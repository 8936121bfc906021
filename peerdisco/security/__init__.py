"""Node identity, the cluster secret and the keys derived from it, tokens, certificates.

These are pure functions over bytes. Start with `secrets.py`, which lists every key there is.
`private_dirs.py` and `socket_owner.py` keep out the other users of a machine.
"""
