"""Conditions that key ranges are empty, as a batch of garbage claims has them."""

import random

from placement.metastore.interface import DeleteRange, Put, Txn, TxnResult, prefix_empty_condition
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock


async def test_nested_conditions_see_every_key_without_a_query_each(tmp_path):
    chance, store = random.Random(1), SqliteMetastore(str(tmp_path / "m"), SystemClock())
    prefixes = [b"r/%03d/" % number for number in range(100)]
    queries: list[str] = []
    store._database.connection.set_trace_callback(queries.append)
    for count in (0, 1, 2, 3, 5, 30) * 5:
        used = chance.sample(prefixes, count)
        puts = tuple(Put(prefix + chance.choice((b"", b"key")), b"") for prefix in used)
        await store.txn(Txn((), (DeleteRange(b"r/", b"r0"),)))
        await store.txn(Txn((), puts))
        chance.shuffle(prefixes)
        queries.clear()
        claims = tuple(Txn((prefix_empty_condition(prefix),), ()) for prefix in prefixes)
        results = (await store.txn(Txn((), (*claims, Put(b"g", b""))))).results
        succeeded = [one.succeeded for one in results if isinstance(one, TxnResult)]
        assert succeeded == [prefix not in used for prefix in prefixes]
        assert sum("FROM kv" in query for query in queries) <= 3 + 3 * count
    await store.close()
