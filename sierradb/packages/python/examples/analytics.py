"""Prints the revenue of each product, with DuckDB over a dump. The argument is an address."""

import subprocess
import sys
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory

import duckdb

QUERY = """
    WITH orders AS (
        SELECT try_cast(payload AS JSON) AS data FROM read_json('events.jsonl')
        WHERE event_name = 'OrderPlaced' AND payload <> '' -- an erased event has an empty payload
    )
    SELECT data->>'product' AS product, sum((data->>'cents')::BIGINT) AS cents
    FROM orders GROUP BY product ORDER BY cents DESC
"""

with TemporaryDirectory() as folder, chdir(folder):
    with Path("events.jsonl").open("w") as file:
        dump = ["sierradb", "dump", "--no-trims", "--server", sys.argv[1]]
        subprocess.run(dump, stdout=file, check=True)
    for product, cents in duckdb.execute(QUERY).fetchall():
        print(product, cents)
