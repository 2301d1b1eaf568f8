"""Keeps a Postgres view `orders` with the current `status` of each session `order-*`, by following the log.

It needs `psycopg`, an auditor's connection string in `SNAKEPIT_ENDPOINTS`, and the usual `PG*` variables.
Run one instance, as a service that restarts when it fails.
"""

import time

import psycopg

import snakepit
from snakepit import errors

SCHEMA = """
CREATE TABLE order_changes (
    position bigint PRIMARY KEY, hash bytea NOT NULL, session text NOT NULL, status text
);
CREATE INDEX order_changes_latest ON order_changes (session, position DESC);
CREATE VIEW orders AS
SELECT * FROM (
    SELECT DISTINCT ON (session) session, status FROM order_changes ORDER BY session, position DESC
) AS latest
WHERE status IS NOT NULL;
"""
WRITES = ["VariableRegistered", "VariableSet", "VariableRolledBack", "VariableDeleted"]
ENDS = ["SessionDeleted", "SessionExpired"]


def follow(client: snakepit.Client, db: psycopg.Connection) -> None:
    """Store each change after the newest row, which is the cursor."""
    last = db.execute("SELECT position, hash FROM order_changes ORDER BY position DESC LIMIT 1")
    position, last_hash = last.fetchone() or (0, b"")
    with client.log(events=WRITES + ENDS, start=position + 1, previous_hash=last_hash, follow=True) as log:
        for event in log:
            fields = event.fields
            if event.session_id.startswith("order-") and (event.kind in ENDS or fields["name"] == "status"):
                value = fields.get("value")
                # Postgres rejects NUL in text, and one such value would stop the program for good.
                status = None if value is None else str(value).replace("\0", "")
                row = (event.position, event.hash, event.session_id, status)
                db.execute("INSERT INTO order_changes VALUES (%s, %s, %s, %s)", row)


with snakepit.connect() as client, psycopg.connect(autocommit=True) as db:
    # Replacing the view would block its readers behind any long query.
    if db.execute("SELECT to_regclass('orders')").fetchone() == (None,):
        db.execute(SCHEMA)
    while True:
        try:
            follow(client, db)
        except errors.Unavailable:
            time.sleep(1)
        except errors.Refused as error:
            if error.reason != "log_replaced":
                raise
            print(f"the log was replaced: reading again after position {error.position}", flush=True)
            db.execute("DELETE FROM order_changes WHERE position > %s", [error.position])
