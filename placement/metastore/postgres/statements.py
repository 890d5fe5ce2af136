"""Builds the SQL statements that read a snapshot and commit a batch, and decodes their results.

A statement has only the parts that its request needs, because PostgreSQL sets up every part for
every execution. All values are parameters, so there are few distinct texts, each prepared once.

The server encodes the keys that it returns as MessagePack arrays of `KeyValue`. An SQL array of rows
costs it several times as much CPU, and would need a Python call per key to be decoded.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import msgspec

from placement.metastore.interface import KeyValue
from placement.metastore.postgres.connections import TIMELINE_SQL
from placement.metastore.postgres.database import (
    Commit,
    LogHead,
    LogPosition,
    Query,
    Snapshot,
    range_bounds,
)
from placement.metastore.postgres.safety import ServerSettings
from placement.metastore.postgres.schema import INDEXED_SIZE_BYTES_MAX

SETTINGS_COLUMNS = ", ".join(f"current_setting('{name}')" for name in ServerSettings._fields)

# When one of its processes crashes, PostgreSQL recovers under the same postmaster, but resets its
# statistics. No server process outlives that, so each keeps the time in a setting: PostgreSQL 14 is
# slow to read statistics, and PgBouncer can change the process behind a connection. A time in the
# future, from a wrong clock, would stop all reads.
_RECOVERED_AT = """to_timestamp(coalesce(
    nullif(current_setting('ostraka.recovered_at', true), ''),
    set_config('ostraka.recovered_at', extract(epoch FROM
        least(pg_stat_get_bgwriter_stat_reset_time(), clock_timestamp()))::text, false))::float8)"""
_LOG_HEAD_COLUMNS = f"""number, token, revision, compacted_revision, timeline, {TIMELINE_SQL},
    date_part('epoch', clock_timestamp() - last_confirmed_at),
    committed_at < greatest(pg_postmaster_start_time(), {_RECOVERED_AT})"""
_VALUE_SQL = (
    "coalesce(kv.value, (SELECT long_value FROM ostraka.kv whole WHERE whole.key = kv.key))"
)
_KV_COLUMNS = (
    f"kv.key, {_VALUE_SQL} AS value, kv.create_revision, kv.mod_revision, kv.version, kv.lease"
)
# The type bytes are 0xdd for a long array, 0x96 for an array of six, 0xc6 for bytes and 0xd3 for an
# integer. The parentheses keep the value from being copied for every part. E'' literals mean the
# same whatever standard_conforming_strings is.
_ENCODED_ENTRIES = r"""E'\\xdd' || int4send(count(*)::int) || coalesce(string_agg(
    (E'\\x96c6' || int4send(length(key)) || key || E'\\xc6' || int4send(length(value))) || value
    || (E'\\xd3' || int8send(create_revision) || E'\\xd3' || int8send(mod_revision)
        || E'\\xd3' || int8send(version) || E'\\xd3' || int8send(lease)), ''), '')"""
_IN_RANGE = "FROM ostraka.kv WHERE kv.key >= r.first AND kv.key < r.stop"

_READ_KEYS = f"SELECT {_KV_COLUMNS} FROM ostraka.kv WHERE kv.key = ANY({{}}::bytea[])"
_READ_LEASED = (
    f"SELECT {_KV_COLUMNS} FROM ostraka.kv WHERE kv.lease <> 0 AND kv.lease = ANY({{}}::bigint[])"
)
# `target` and `relation` are the values of ComparedKeyProperty and CompareOperator.
_READ_COUNTEREXAMPLES = f"""
    SELECT found.*
    FROM unnest({{}}::bytea[], {{}}::bytea[], {{}}::int[], {{}}::int[], {{}}::bigint[], {{}}::bytea[])
        AS r(first, stop, target, relation, number, bytes),
    LATERAL (
        SELECT {_KV_COLUMNS} {_IN_RANGE} AND (
            SELECT NOT CASE r.relation
                WHEN 0 THEN sign = 0 WHEN 1 THEN sign > 0 WHEN 2 THEN sign < 0 ELSE sign <> 0 END
            FROM (SELECT CASE r.target
                WHEN 0 THEN btint8cmp(kv.version, r.number)
                WHEN 1 THEN btint8cmp(kv.create_revision, r.number)
                WHEN 2 THEN btint8cmp(kv.mod_revision, r.number)
                WHEN 3 THEN byteacmp({_VALUE_SQL}, r.bytes)
                ELSE btint8cmp(kv.lease, r.number) END AS sign) AS compared)
        LIMIT 1) AS found"""
_READ_SCANS = f"""
    SELECT (
        SELECT {_ENCODED_ENTRIES} FROM (
            SELECT kv.key, CASE WHEN r.keys_only THEN '' ELSE {_VALUE_SQL} END AS value,
                kv.create_revision, kv.mod_revision, kv.version, kv.lease
            {_IN_RANGE} ORDER BY kv.key LIMIT nullif(r.most, 0)) AS page)
    FROM unnest({{}}::bytea[], {{}}::bytea[], {{}}::bigint[], {{}}::boolean[])
        WITH ORDINALITY AS r(first, stop, most, keys_only, place)
    ORDER BY r.place"""
_READ_COUNTS = f"""
    SELECT (SELECT count(*) {_IN_RANGE})
    FROM unnest({{}}::bytea[], {{}}::bytea[]) WITH ORDINALITY AS r(first, stop, place)
    ORDER BY r.place"""

_APPEND_TO_LOG = f"""
    INSERT INTO ostraka.log
        (number, token, revision, compacted_revision, changes, committed_at, timeline,
        last_confirmed_at)
    SELECT number + 1, {{}}, {{}}, {{}}, {{}}, clock_timestamp(), {TIMELINE_SQL},
        CASE WHEN {{}} THEN committed_at ELSE last_confirmed_at END
    FROM ostraka.log WHERE number = {{}} AND token = {{}} AND {TIMELINE_SQL} = {{}}
    ON CONFLICT (number) DO NOTHING RETURNING number"""
_IS_APPENDED = "EXISTS (SELECT FROM appended)"
_NEW_ROWS = """unnest({}::bytea[], {}::bytea[], {}::bigint[], {}::bigint[], {}::bigint[], {}::bigint[])
    AS new(key, value, create_revision, mod_revision, version, lease)"""
_FITS_INDEX = f"length(new.key) + length(new.value) <= {INDEXED_SIZE_BYTES_MAX}"
_COLUMNS = "create_revision, mod_revision, version, lease, value, long_value"
_NEW_VALUES = f"""new.create_revision, new.mod_revision, new.version, new.lease,
    CASE WHEN {_FITS_INDEX} THEN new.value END, CASE WHEN NOT {_FITS_INDEX} THEN new.value END"""
INSERT_ROWS = f"""
    INSERT INTO ostraka.kv (key, {_COLUMNS}) SELECT new.key, {_NEW_VALUES} FROM {_NEW_ROWS}"""
"""Inserts keys. It has a `{}` for the array of each field of `KeyValue`."""
_INSERT_KEYS = f"{INSERT_ROWS} WHERE {_IS_APPENDED}"
_UPDATE_KEYS = f"""
    UPDATE ostraka.kv SET ({_COLUMNS}) = ({_NEW_VALUES})
    FROM {_NEW_ROWS} WHERE kv.key = new.key AND {_IS_APPENDED}"""
_DELETE_KEYS = f"DELETE FROM ostraka.kv WHERE key = ANY({{}}::bytea[]) AND {_IS_APPENDED}"
_GRANT_LEASES = f"""
    INSERT INTO ostraka.lease (id, ttl_seconds)
    SELECT * FROM unnest({{}}::bigint[], {{}}::bigint[]) WHERE {_IS_APPENDED}"""
_REVOKE_LEASES = f"DELETE FROM ostraka.lease WHERE id = ANY({{}}::bigint[]) AND {_IS_APPENDED}"

_fields_of = attrgetter(*KeyValue.__struct_fields__)
_key_of = attrgetter("key")
_decode_entries = msgspec.msgpack.Decoder(list[KeyValue]).decode


class _Parameters(list[object]):
    """The parameters of one statement."""

    def bind(self, template: str, *values: object) -> str:
        """Add parameters, and return the template with their placeholders in place of `{}`."""
        first = len(self) + 1
        self.extend(values)
        return template.format(*[f"${number}" for number in range(first, len(self) + 1)])

    def bind_columns(self, template: str, rows: Sequence[Sequence[object]]) -> str:
        """Bind one array for each column of `rows`."""
        return self.bind(template, *zip(*rows, strict=True))


def read_statement(query: Query, *, with_settings: bool) -> tuple[str, list[object]]:
    """Build the SQL for a query. It yields one row, or none if the commit log is empty."""
    parameters = _Parameters()
    found: list[str] = []
    if query.keys:
        found.append(parameters.bind(_READ_KEYS, query.keys))
    if query.leases:
        found.append(parameters.bind(_READ_LEASED, query.leases))
    if query.counterexamples:
        compares = [
            (
                *range_bounds(compare.key, compare.range_end),
                compare.target.value,
                compare.relation.value,
                compare.operand if isinstance(compare.operand, int) else 0,
                compare.operand if isinstance(compare.operand, bytes) else b"",
            )
            for compare in query.counterexamples
        ]
        found.append(parameters.bind_columns(_READ_COUNTEREXAMPLES, compares))
    selects = (
        parameters.bind_columns(_READ_SCANS, query.scans) if query.scans else "",
        parameters.bind_columns(_READ_COUNTS, query.counts) if query.counts else "",
    )
    # OFFSET keeps the planner from evaluating the value's expression once for each of its uses.
    entries = f"(SELECT {_ENCODED_ENTRIES} FROM ({' UNION ALL '.join(found)} OFFSET 0) AS entries)"
    columns = [_LOG_HEAD_COLUMNS, entries if found else "NULL"]
    columns += [f"ARRAY({select})" if select else "NULL" for select in selects]
    if with_settings:
        columns.append(SETTINGS_COLUMNS)
    newest = "(SELECT * FROM ostraka.log ORDER BY number DESC LIMIT 1) AS newest"
    return f"SELECT {', '.join(columns)} FROM {newest}", parameters


def decode_snapshot(row: Sequence[Any]) -> Snapshot:
    found, scanned, counts = row[8:11]
    # SQL promises no order within an aggregate.
    scans = [sorted(_decode_entries(page), key=_key_of) for page in scanned or ()]
    head = LogHead(LogPosition(*row[:3]), *row[3:8])
    return Snapshot(head, _decode_entries(found) if found else (), scans, counts or ())


def decode_settings(row: Sequence[Any]) -> ServerSettings:
    return ServerSettings(*row[-len(ServerSettings._fields) :])


def commit_statement(commit: Commit) -> tuple[str, list[object]]:
    """Return a statement that yields one row if it applied the batch, and none otherwise."""
    parameters = _Parameters()
    append = parameters.bind(
        _APPEND_TO_LOG,
        commit.position.token,
        commit.position.revision,
        commit.compacted_revision,
        commit.changes,
        commit.is_head_confirmed,
        commit.head.position.number,
        commit.head.position.token,
        commit.head.timeline,
    )
    steps = {"appended": append}
    if commit.created:
        steps["created"] = parameters.bind_columns(
            _INSERT_KEYS, list(map(_fields_of, commit.created))
        )
    if commit.updated:
        steps["updated"] = parameters.bind_columns(
            _UPDATE_KEYS, list(map(_fields_of, commit.updated))
        )
    if commit.deleted:
        steps["deleted"] = parameters.bind(_DELETE_KEYS, commit.deleted)
    if commit.granted:
        steps["granted"] = parameters.bind_columns(_GRANT_LEASES, commit.granted)
    if commit.revoked:
        steps["revoked"] = parameters.bind(_REVOKE_LEASES, commit.revoked)
    listed = ", ".join(f"{name} AS ({step})" for name, step in steps.items())
    return f"WITH {listed} SELECT number FROM appended", parameters
