#!/bin/sh
# Takes numbers from the queue "numbers" and adds them to the file "total", under the lock "total".
#
# Usage: worker.sh URL [NAME:PASSWORD]
#
# It ends when the queue is empty. Leases of 30 s hold the item and the lock; longer work would have to renew them.
set -eu
url=$1 login=${2:-}
call() { curl -fsS ${login:+-u "$login"} -X "$1" "$url/v1/$2"; }
field() { printf %s "$1" | jq -r ".$2"; }

while :; do
  item=$(call POST 'queues/numbers/claim?wait=1s')
  [ -n "$item" ] || break
  number=$(field "$item" 'value | tonumber')
  lock=$(call POST locks/total)
  sum=$(($(cat total) + number))
  echo "$sum" >total
  echo "added $number with token $(field "$lock" token)"
  call DELETE "locks/total?lease=$(field "$lock" lease)"
  call POST "queues/numbers/items/$(field "$item" id)/ack?lease=$(field "$item" lease)"
done
