"""The correctness rules of the store, each with the mutations that prove it necessary.

The rules implement the invariants in `ops/docs/architecture.md`. These terms are used below:

A *group* is the set of blobs that one write stored; copies share it through *references*. A *claim*
is a garbage entry that reserves a group for deletion. A *write window* bounds the time between
storing shards and committing them. A *damage mark* records that a drive lacks shards of a
partition. An *epoch* is one version of the cluster map.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Promise:
    """A correctness rule, and the names of the mutations that disable it.

    If no mutation covers the rule or a part of it, `exemption` gives the reason, or names the test
    that covers it instead.
    """

    rule: str
    mutations: tuple[str, ...] = ()
    exemption: str = ""


PROMISES = (
    # Reads check the bucket
    Promise(
        "GET, HEAD, LIST and commits check the bucket's key together with the object",
        ("stale_buckets_are_read", "stale_buckets_are_listed", "commits_ignore_the_bucket"),
    ),
    Promise("the absence of a bucket is never cached", ("absent_buckets_are_cached",)),
    Promise("cached identities expire", ("cached_identities_never_expire",)),
    # Groups, references, garbage
    Promise("a shard's header names its group and owner record", ("shards_name_no_owner",)),
    Promise(
        "a record that shares a group writes its reference in the transaction that commits it",
        ("copies_leave_no_references",),
    ),
    Promise("a copy requires that its source is unchanged", ("copies_ignore_their_source",)),
    Promise("an append requires that its object is unchanged", ("appends_ignore_the_object",)),
    Promise(
        "an append's group keeps the older group in use until it is claimed itself",
        ("appends_hold_no_base", "claims_keep_the_base"),
    ),
    Promise(
        "only an append's own blob proves that it was committed",
        ("appends_are_proven_by_their_manifest",),
    ),
    Promise(
        "a transaction that removes a record queues its groups as garbage",
        ("garbage_is_not_queued", "unused_parts_are_not_queued"),
    ),
    Promise(
        "groups that the replacing record uses are not queued as garbage",
        exemption="an optimization: a group is claimed before it is deleted, and the claim sees that "
        "the owner record uses it, so queueing it costs one read and loses nothing",
    ),
    Promise(
        "garbage collection and the sweep claim a group before they delete it",
        ("garbage_is_not_claimed", "the_sweep_does_not_claim"),
    ),
    Promise(
        "a claim requires an unchanged owner record and no references",
        ("claims_compare_nothing", "claims_ignore_references"),
    ),
    Promise(
        "a group's first commit requires that the group is unclaimed",
        ("first_commits_ignore_claims", "parts_ignore_claims"),
    ),
    # Unknown outcomes
    Promise(
        "only the identical transaction is retried",
        ("lost_responses_count_as_failures", "failed_retries_are_treated_as_certain"),
    ),
    Promise(
        "a duplicate transaction does not recreate a record that has since been deleted",
        (
            "duplicate_copies_are_applied",
            "copies_ignore_the_window",
            "duplicates_recreate_deleted_records",
        ),
    ),
    Promise(
        "a garbage entry with the write's commit ID proves that the write was committed",
        ("replaced_commits_are_not_recognized", "shared_groups_do_not_prove_commits"),
    ),
    Promise(
        "garbage entries outlive the longest retry",
        (
            "garbage_entries_expire_at_once",
            "claims_expire_in_open_windows",
            "commits_ignore_their_window",
            "closed_windows_are_treated_as_open",
        ),
    ),
    Promise(
        "after an unknown outcome a gateway deletes no shard",
        (
            "shards_are_discarded_after_unknown_outcomes",
            "failures_are_reported_with_an_attempt_in_flight",
        ),
    ),
    # Epochs
    Promise(
        "a commit requires that the map that placed its shards is still current",
        ("commits_ignore_the_epoch", "plans_outlive_their_map"),
    ),
    Promise(
        "a commit checks the map only if placement matters, and each epoch's map has its own key",
        exemption="an optimization: an unnecessary check only rejects a commit that would have been "
        "valid",
    ),
    Promise(
        "shards placed under an older epoch are committed only if their drive order is unchanged",
        ("retried_commits_ignore_placement",),
    ),
    Promise(
        "a move misses no shard that was written under an older epoch",
        exemption="moves scan the metadata, and the map check in every commit fences late writes "
        "(ops/decisions/0014-moves-by-shard-scan.md); see commits_ignore_the_epoch",
    ),
    Promise(
        "an epoch closes only when its moves are verified",
        (
            "epochs_closed_unverified",
            "epochs_close_before_new_drives_are_polled",
            "delete_before_a_move_is_verified",
        ),
    ),
    Promise(
        "only the current leader of a range deletes its surplus shards, and only by the current map",
        (
            "expired_terms_are_accepted",
            "range_leaders_announce_no_term",
            "deletes_ignore_the_roster",
            "deletes_ignore_the_map",
        ),
    ),
    Promise("only one planned move runs at a time", ("moves_do_not_wait_for_each_other",)),
    # Damage marks
    Promise(
        "a commit that skipped a drive requires that the drive's damage mark exists",
        ("commits_ignore_the_marks", "writes_leave_no_marks"),
    ),
    Promise(
        "the keeper removes damage marks before it starts a shard scan",
        ("marks_are_removed_after_the_scan",),
    ),
    # Checkpoints
    Promise(
        "a restart costs what was written meanwhile",
        (
            "checkpoints_are_never_used",
            "absences_change_signatures",
            "scans_do_not_wait_for_absent_drives",
        ),
    ),
    Promise(
        "a scan holds for later maps that differ only in their schemes, and for no others",
        ("every_epoch_needs_a_scan", "scans_hold_for_any_later_map"),
    ),
    Promise(
        "a drive is spared the scan only if it still holds its position at the checkpoint",
        ("any_position_is_trusted", "only_the_latest_position_is_compared"),
    ),
    Promise(
        "the new blobs of an absent, reopened or marked drive are checked before status is ok",
        (
            "new_blobs_are_not_checked",
            "reopened_drives_are_not_suspected",
            "marked_drives_are_not_suspected",
            "taken_marks_leave_no_trace",
            "a_new_leader_suspects_no_drive",
            "checked_blobs_are_never_checked_again",
        ),
    ),
    Promise(
        "a checkpoint is void without the metadata's changes since",
        ("compacted_changes_count_as_none", "checkpoints_outlive_a_restore"),
    ),
    Promise("a checkpoint does not replace a scan that is due", ("unseen_drives_start_no_scan",)),
    Promise("a paced scan finds what no checkpoint shows", ("the_count_repairs_nothing",)),
    Promise(
        "the backlog of garbage is bounded; past the bound overwrites slow down",
        ("garbage_grows_without_bound",),
    ),
    # Uploads
    Promise(
        "UploadPart requires an open upload, and a completion requires unchanged parts",
        ("parts_ignore_the_upload", "completions_ignore_the_parts"),
    ),
    Promise(
        "a repeated completion with the same token gets the same response",
        ("completions_are_not_kept",),
    ),
    Promise(
        "a completion whose precondition fails reopens the upload",
        ("rejected_completions_do_not_reopen",),
    ),
    Promise(
        "an interrupted completion is resumed by its token", ("interrupted_completions_block",)
    ),
    Promise(
        "the keeper reclaims parts that were not used",
        ("unused_parts_are_not_queued", "copies_keep_whole_uploads"),
    ),
    # Drives
    Promise(
        "a drive verifies its identity before it acknowledges a write",
        ("drive_identity_is_not_verified",),
    ),
    Promise(
        "only directories under --drives are adopted when empty", ("empty_directories_are_adopted",)
    ),
    Promise("a failed flush is never retried", ("failed_flushes_are_retried",)),
    Promise("recovery continues after a corrupt record", ("recovery_stops_at_bad_records",)),
    Promise(
        "a record's checksum covers its segment and offset",
        exemption="stale bytes at a reused location are tested in "
        "tests/unit/storage_node/formats/test_segments.py",
    ),
    # Offline drives, clocks and long reads
    Promise(
        "no drive is marked out while more than one failure domain is offline",
        ("two_hosts_are_marked_out",),
    ),
    Promise(
        "the grace period of an offline drive runs only while etcd is healthy",
        ("grace_runs_during_etcd_outages",),
    ),
    Promise(
        "a drive that was marked out for being offline is marked in when it returns",
        ("absent_drives_stay_out",),
    ),
    Promise("ages come from one process's monotonic clock", ("ages_by_the_wall_clock",)),
    Promise("versions are ordered by sequence", ("versions_are_ordered_by_the_clock",)),
    Promise(
        "garbage collection waits for running GETs",
        ("garbage_does_not_wait", "long_reads_take_no_lease"),
    ),
    Promise("a GET that finds no shards reads its record again", ("records_are_not_read_again",)),
    Promise(
        "a blob is reported lost only if the search has covered its drives",
        ("returned_drives_count_as_searched",),
    ),
    # Restore and rebuild
    Promise(
        "drives store the cluster's ID and incarnation, and a restore increments the incarnation",
        exemption="tested without simulation in tests/unit/storage_node/drive/test_incarnations.py",
    ),
    Promise(
        "garbage collection and the sweep stay off until an operator confirms restored metadata",
        ("restored_metadata_needs_no_confirmation",),
    ),
    Promise(
        "metadata that is older than metadata seen earlier is treated as restored",
        ("metadata_rollback_is_ignored", "metadata_fork_is_ignored"),
    ),
    Promise(
        "a rebuild restores the latest snapshot, and reports newer shards separately",
        exemption="every seed ends by rebuilding the metadata from the drives (rebuild_mismatch in "
        "tests/sim/checks.py); newer shards are tested in tests/functional/recovery/test_rebuild.py",
    ),
    Promise("the sweep keeps metadata snapshots", ("snapshots_are_swept",)),
    # SQLite, sockets
    Promise(
        "one connection writes, no read transaction spans an await, old revisions are compacted",
        exemption="the simulation's metadata is in memory: tests/contract and"
        " tests/unit/placement/metastore/sqlite/test_metastore_sqlite.py",
    ),
    Promise(
        "the supervisor holds the listening sockets",
        exemption="the simulation has no sockets: tests/unit/ops/processes/test_listening_sockets.py",
    ),
    # Invariants
    Promise(
        "all shards, or at least k + 1, are on stable storage before the commit",
        ("commit_before_the_quorum", "skip_one_flush", "too_few_shards_suffice"),
    ),
    Promise("of two racing conditional writes one wins", ("commits_ignore_what_they_replace",)),
    Promise(
        "a delete with a lost response counts as applied only if the object is absent",
        ("overwrites_count_as_deletes",),
    ),
    Promise("bytes are checked end to end", ("checksums_are_not_verified",)),
    Promise(
        "a read verifies that the stored record belongs to the requested shard",
        ("record_headers_are_not_verified",),
    ),
    Promise(
        "a blob is deleted only when all its shards name the same owner", ("one_shard_decides",)
    ),
    # Objects written at reduced width
    Promise(
        "an object written at reduced width is restored to full width",
        ("futile_pass_blocks_width_restoration", "copies_keep_reduced_width"),
    ),
    # Health
    Promise(
        "health claims only what is true",
        (
            "tolerance_ignores_offline_drives",
            "unreadable_objects_are_ignored",
            "the_canary_is_ignored",
            "scan_outlives_a_restart",
            "state_ignores_pending_scans",
            "moved_drives_count_at_their_former_machine",
        ),
    ),
    # Sleeping jobs (ops/decisions/0088-idle-jobs-sleep.md)
    Promise("an idle store stops polling", ("jobs_never_sleep",)),
    Promise(
        "new work wakes its job, and a lost notification only delays it",
        ("key_watches_miss_changes", "nodes_report_no_damage", "sleeping_jobs_trust_their_watches"),
    ),
    # Slow hardware (ops/decisions/0085-slow-hardware.md)
    Promise(
        "a keeper on a slow machine lets another one measure", ("slow_keepers_keep_measuring",)
    ),
    Promise(
        "writes and repair avoid slow drives",
        (
            "writes_use_slow_drives",
            "blob_ids_ignore_slow_drives",
            "repair_moves_shards_to_slow_drives",
        ),
    ),
    Promise(
        "shards return to a drive that is no longer slow",
        ("recovered_drives_start_no_scan", "late_commits_ignore_a_recovery"),
    ),
    # Bucket history (ops/decisions/0082-bucket-history.md)
    Promise(
        "a key's past states and the change feed follow the order of the commits, not the clocks",
        ("changes_are_ordered_by_the_clock", "changes_are_numbered_by_the_clock"),
    ),
    Promise(
        "a snapshot has exactly the commits before it, and keeps their data",
        (
            "recorded_commits_ignore_snapshots",
            "retained_records_leave_no_references",
            "expiry_ignores_snapshots",
        ),
    ),
    Promise("a read of an expired time fails", ("reads_ignore_expiry",)),
    Promise("expired history frees its space", ("expiry_releases_no_blobs",)),
    Promise("a rewind keeps concurrent writes", ("rewinds_replace_newer_writes",)),
    # Background jobs (ops/decisions/0096-one-framework-for-jobs.md)
    Promise(
        "no job runs under a keeper of an earlier release and under a new one at once",
        ("shares_ignore_earlier_releases",),
    ),
    Promise("the jobs are spread over the keepers", ("keepers_hand_nothing_over",)),
    Promise("a job that makes no progress is a health problem", ("stalls_go_unnoticed",)),
    Promise(
        "a keeper stops a job before it resigns, and never resumes that term",
        exemption="tests/unit/ops/keeper/framework/test_elections.py checks both",
    ),
    # Quotas (ops/decisions/0024-quotas.md)
    Promise(
        "a quota is exceeded by at most what other processes wrote since usage was last published",
        ("quotas_are_not_checked", "own_writes_do_not_count", "usage_is_not_published"),
    ),
    # The metastore on PostgreSQL (ops/decisions/0080-records-in-postgresql.md)
    Promise(
        "PostgreSQL behaves like every other metastore",
        exemption="tests/contract/test_metastore.py runs on a real server",
    ),
    Promise("the row of the log fences off other writers", ("batches_follow_any_row",)),
    Promise(
        "every answer of the writer follows a commit that a standby confirmed",
        ("refusals_need_no_commit", "unconfirmed_commits_are_acknowledged"),
    ),
    Promise(
        "unsafe database settings are refused",
        ("unsafe_settings_are_accepted", "settings_are_not_checked_after_a_wait"),
    ),
    Promise(
        "nothing is read from a replaced primary",
        (
            "old_logs_are_read",
            "every_commit_counts_as_confirmed",
            "new_primaries_are_read_at_once",
            "new_primaries_are_written_at_once",
        ),
    ),
    Promise(
        "a database that has gone back is noticed before anything is deleted",
        ("positions_are_not_noted", "revisions_repeat_after_a_restore"),
    ),
    Promise("the history of revisions outlives the writer", ("history_ends_with_the_writer",)),
    Promise("a new writer gives every lease its full time", ("new_writers_shorten_leases",)),
    Promise(
        "records in PostgreSQL are copied to the drives, and can be rebuilt from them",
        exemption="not a rule of the writer: the jobs that do it know only the metastore's "
        "interface, and a functional test rebuilds a lost database",
    ),
    Promise(
        "the writer reads only the rows that decide a batch",
        ("compared_ranges_are_loaded", "first_keys_decide_comparisons", "outdated_scans_are_used"),
    ),
    Promise("a row that was read ahead is used only if it is current", ("outdated_rows_are_used",)),
)
