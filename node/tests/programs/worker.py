"""Reads and writes the table `users` through a cache without expiry, as `worker.ts` does."""

import json
import os
import sys

import psycopg
import weft_mesh as weft

UPDATE = "UPDATE users SET version = version + 1 WHERE id = %s"

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
users = weft.Cache("users", ttl=None)
loaded: list[int] = []


@users.cached(key="{user}", tags=["user:{user}"])
def version(user: int) -> object:
    loaded.append(user)
    return db.execute("SELECT version FROM users WHERE id = %s", [user]).fetchall()[0][0]


for line in sys.stdin:
    command, *words = line.split()
    versions = []
    for user in map(int, words):
        if command == "read":
            versions.append(version(user))
        elif command == "write":
            with version.changing(user=user):
                db.execute(UPDATE, [user])
        else:
            db.execute(UPDATE, [user])
            users.invalidate_tag(f"user:{user}")
    print(json.dumps({"versions": versions, "loads": len(loaded)}), flush=True)
    loaded.clear()
