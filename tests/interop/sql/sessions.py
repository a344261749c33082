"""A thin session over libpq, which returns what the server sent as text, and errors as values."""

import select
import time
from dataclasses import dataclass, field

from psycopg import pq

from servers import DEADLINE, Failed, Server


@dataclass
class Result:
    """The result of a statement. `code` is the SQLSTATE of an error, or empty."""

    tag: str = ""
    columns: list[tuple[str, int]] = field(default_factory=list)
    rows: list[tuple[str | None, ...]] = field(default_factory=list)
    code: str = ""
    message: str = ""

    def __str__(self) -> str:
        if self.code:
            return self.code
        rows = " ".join("(" + ",".join("null" if value is None else value for value in row) + ")" for row in self.rows)
        return (rows or "no rows") if self.columns else self.tag


def text(value: bytes | None) -> str | None:
    return None if value is None else value.decode(errors="backslashreplace")


class Session:
    def __init__(self, server: Server, database: str = "postgres") -> None:
        settings = f"host=127.0.0.1 port={server.port} user=postgres dbname={database} sslmode=disable connect_timeout={DEADLINE}"
        self.server = server
        self.connection = pq.PGconn.connect(settings.encode())
        if self.connection.status != pq.ConnStatus.OK:
            raise Failed(f"connecting to {server.name}: {text(self.connection.error_message)}")
        self.connection.notice_handler = lambda _: None
        self.last = Result()

    def __enter__(self) -> "Session":
        return self

    def __exit__(self, *_: object) -> None:
        self.connection.finish()

    def send(self, statement: str, *parameters: object) -> None:
        """Uses the simple protocol, or with parameters the extended one."""
        if parameters:
            self.connection.send_query_params(statement.encode(), [None if one is None else str(one).encode() for one in parameters])
        else:
            self.connection.send_query(statement.encode())

    def read(self, seconds: float) -> bool:
        """Reads what arrives within this time. Returns whether anything did."""
        if not select.select([self.connection.socket], [], [], max(seconds, 0))[0]:
            return False
        self.connection.consume_input()
        return True

    def receive(self, seconds: float) -> Result | None:
        """Returns the last result of what was sent, or None if the server has not finished within this time."""
        deadline = time.monotonic() + seconds
        while True:
            while self.connection.is_busy():
                if not self.read(deadline - time.monotonic()):
                    return None
            raw = self.connection.get_result()
            if raw is None:
                return self.last
            columns = range(raw.nfields)
            self.last = Result(
                text(raw.command_status) or "",
                [(text(raw.fname(column)) or "", raw.ftype(column)) for column in columns],
                [tuple(text(raw.get_value(row, column)) for column in columns) for row in range(raw.ntuples)],
            )
            if raw.status == pq.ExecStatus.FATAL_ERROR:
                self.last.code = text(raw.error_field(pq.DiagnosticField.SQLSTATE)) or "08006"
                self.last.message = (text(raw.error_message) or "").strip()

    def attempt(self, statement: str, *parameters: object) -> Result:
        self.send(statement, *parameters)
        result = self.receive(DEADLINE)
        if result is None:
            raise Failed(f"{self.server.name} did not answer within {DEADLINE} s: {statement}")
        return result

    def run(self, statement: str, *parameters: object) -> Result:
        """Runs a statement that must succeed."""
        result = self.attempt(statement, *parameters)
        if result.code:
            raise Failed(f"{self.server.name}: {statement}: {result.code} {result.message}")
        return result

    def notifications(self) -> list[str]:
        """Takes the payloads that have been read so far."""
        return [notification.extra.decode() for notification in iter(self.connection.notifies, None)]
