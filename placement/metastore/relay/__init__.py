"""Lets the workers of one gateway share watches and database connections (decision 0101).

A relay is a process beside the workers, which they reach on a Unix socket. It holds no state that
they rely on: a worker whose relay is dead or stalled talks to the metadata store itself.
"""
