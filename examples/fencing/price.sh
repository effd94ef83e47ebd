#!/bin/sh
# Sets a price in a database on behalf of a lock holder, and rejects late writes by former holders:
#
#   muster ctl lock prices -- examples/fencing/price.sh prices.db apples 7
#
# Each row stores the token of its last writer, and one statement compares and writes atomically.
# This also works in PostgreSQL: pass the four values as parameters and check the changed row count.
set -eu
db=$1 name=$(printf %s "$2" | sed "s/'/''/g") price=$(printf %s "$3" | sed "s/'/''/g")
epoch=${MUSTER_LOCK_TOKEN%.*} revision=${MUSTER_LOCK_TOKEN#*.}

changed=$(sqlite3 -cmd '.timeout 5000' "$db" "
CREATE TABLE IF NOT EXISTS prices (name TEXT PRIMARY KEY, price TEXT, epoch BIGINT, revision BIGINT);

INSERT INTO prices VALUES ('$name', '$price', $epoch, $revision)
  ON CONFLICT (name) DO UPDATE SET price = excluded.price, epoch = excluded.epoch, revision = excluded.revision
  WHERE (excluded.epoch, excluded.revision) >= (prices.epoch, prices.revision);

SELECT changes();")

if [ "$changed" != 1 ]; then
  echo "token $MUSTER_LOCK_TOKEN is stale: a later holder of the lock has set this price" >&2
  exit 1
fi
