"""Checks, repairs and restores the embedded metadata of `ostraka serve` when the store starts.

In order: `survey` compares DIR with the drives, `opening` applies the drives' log or rebuilds the
file (`from_drives`), `vital_records` and `catch_up` repair records, and `store_run` records the
start. `storage_node.metadata_log` keeps the log on the drives, and `placement.metastore.sqlite` has
its format and writes it.
"""
