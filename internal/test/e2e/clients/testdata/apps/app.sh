#!/bin/sh
# The shell client of TestClientsGiveTheSameGuarantees, which describes the roles.
# shellcheck disable=SC2016 # the jobs expand their own variables
exec >>"shell.$1"
case $1 in
work)
  exec muster ctl queue take apps/mail-shell --forever -- sh -ec '
    echo "start $MUSTER_ITEM"
    test ! -e down
    while test -e busy; do sleep 0.1; done
    echo "done $MUSTER_ITEM"'
  ;;
subscribe)
  exec muster ctl topic subscribe bulletins --cursor shell -- sh -ec '
    file=$(cat)
    echo "got $MUSTER_MESSAGE_SEQ"
    while test -e "$file"; do sleep 0.1; done'
  ;;
lock)
  while :; do
    muster ctl lock apps/lock-shell -- sh -c 'for i in 1 2 3 4 5; do echo $ETCD_LOCK_REV; sleep 0.2; done'
  done
  ;;
watch)
  state=$(muster ctl get apps/limit -w json || muster ctl get apps/limit -w json --consistency s)
  echo "$state" | jq -r '"value " + (.kvs[0].value | @base64d)'
  exec muster ctl watch apps/limit --rev "$(echo "$state" | jq '.header.revision + 1')" -- \
    sh -c 'echo "value $ETCD_WATCH_VALUE" | tr -d \"'
  ;;
serve)
  curl -fsS -X PUT "$MUSTER/v1/agent/services/shell" -d '{"name": "app", "ports": {"http": 8002}}' >&2
  curl -fsS "$MUSTER/v1/services/web" | jq -r '.instances[0].endpoints[0] | "found \(.addr):\(.port)"'
  exec sleep 3600
  ;;
esac
