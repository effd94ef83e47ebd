#!/bin/sh
# Takes numbers from the queue "numbers" and adds them to the file "total", under the lock "total".
#
# Usage: worker.sh URL [NAME:PASSWORD]
#
# It exits when the queue is empty, and retries during outages. Work that takes longer than a grant's safe_for (27 s here) would have
# to renew the leases. An item can be delivered twice, so the file "added" lists those that are done.
set -eu
url=$1 login=${2:-}
field() { printf %s "$1" | jq -r ".$2"; }

# call prints the response's body. It repeats the request during an outage, and fails on a permanent error.
call() {
  while :; do
    response=$(curl -sS ${login:+-u "$login"} -w '%{http_code}' -X "$1" "$url/v1/$2") || response=000
    body=${response%???}
    case $response in
    *2??) printf %s "$body" && return ;;
    *000 | *429 | *503 | *504) sleep 1 ;;
    *'held by another client'*409) ;; # waits are short, because proxies close silent connections
    *404) case $2 in *lease=*) return ;; esac && echo "$body" >&2 && return 1 ;; # the lease has already ended
    *) echo "$body" >&2 && return 1 ;;
    esac
  done
}

while :; do
  item=$(call POST 'queues/numbers/claim?wait=1s')
  if [ -z "$item" ]; then
    counts=$(call GET queues/numbers)
    [ "$(field "$counts" 'ready + .working + .delayed')" -gt 0 ] || break
    continue
  fi
  id=$(field "$item" id)
  number=$(field "$item" 'value | tonumber')
  lock=$(call POST 'locks/total?wait=20s')
  if ! grep -qsxF "$id" added; then
    sum=$(($(cat total) + number))
    echo "$sum" >total
    echo "$id" >>added
    echo "added $number with token $(field "$lock" token)"
  fi
  call DELETE "locks/total?lease=$(field "$lock" lease)"
  call POST "queues/numbers/items/$id/ack?lease=$(field "$item" lease)"
done
