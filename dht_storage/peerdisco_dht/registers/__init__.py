"""Replicated registers: small named values with linearizable reads and writes.

Each register is an independent instance of CASPaxos, a consensus protocol without a leader or a
log. Read `proposer.py` first, which explains the protocol with an example.

    registers.py    the public interface for plain registers, whose actions are in `plain.py`
    router.py       sends a write to a proposer, and reads from the acceptors
    proposer.py     runs the rounds, using the rules in `quorum.py` and `value.py`
    acceptors.py    sends a round's requests to the acceptors, through `batching.py`
    rows.py         stores an acceptor's state, using the rules in `acceptor.py`
    handover.py     moves registers when the set of storage nodes changes
"""
