"""Repair by ranges of partitions, which are shared among all keepers.

`ops.keeper.framework` assigns the ranges. Further terms:

- Signature: a checksum of the states of a partition's drives. A change triggers repair.
- Pass: one listing and repair of some neighboring partitions.
- Suspect: a blob that may need repair, judging only by where its shards are.
- Request: a record in which the shard scan asks a range's leader to finish its work.
"""
