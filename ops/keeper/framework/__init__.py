"""Runs the background jobs that `ops.keeper.jobs` declares, and divides them among the keepers.

Start with `job.Job`, which lists everything that a job can declare (decision 0096).

- Election: a key in etcd that names the keeper which leads some jobs.
- Roster: the list of running keepers, from which each works out which ranges it leads.
- Range: one of up to 64 equal parts of all blob ids. One keeper leads each range.
- Share: the ranges in which one keeper runs a divided job.
"""
