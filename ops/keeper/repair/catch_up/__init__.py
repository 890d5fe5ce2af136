"""Keeps the result of a shard scan valid, by checking only the blobs that were written since.

- Checkpoint: a metadata revision, and the position of each drive's log at a later moment. A drive that
  still holds that position has every shard that it acknowledged for a blob up to that revision.
- Absent drive: a drive that is offline, but not known to have failed.
- Backlog: the blobs up to the checkpoint's revision that may lack a shard, because one of their
  drives was absent, was opened again, or was skipped by a write.

Decision 0102 explains why no other blob has to be checked.
"""
