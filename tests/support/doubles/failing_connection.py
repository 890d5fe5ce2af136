"""Fault injection for SQLite connections."""

import sqlite3


class FailingConnection:
    """A connection on which the next matching statement fails with a disk I/O error."""

    def __init__(self, real: sqlite3.Connection, statement: str) -> None:
        self.real = real
        self.statement = statement

    def execute(self, sql: str, *arguments: object) -> object:
        if self.statement and sql.startswith(self.statement):
            self.statement = ""
            raise sqlite3.OperationalError("disk I/O error")
        return self.real.execute(sql, *arguments)  # type: ignore[arg-type]

    def commit(self) -> None:
        self.execute("COMMIT")

    def __getattr__(self, name: str) -> object:
        return getattr(self.real, name)
