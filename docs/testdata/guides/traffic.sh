register_elsewhere db db-1 10.0.0.7
request_as "$MUSTERCTL_PROFILE" -X PUT https://10.0.0.1:2379/v1/services/db/instances/db-2 \
  -d '{"endpoints":[{"addr":"10.0.0.8","port":80}],"priority":20,"ttl":"1h"}' || exit
start_enrolled_agent
resolves db 10.0.0.7
expect 'standbys out of traffic: db-2' 'muster ctl explain service db'
muster ctl service drain db/db-1
resolves db 10.0.0.8
eval "$(example 'muster ctl service set db')"
expect '"best_priority_only":true' 'muster ctl service show db -w json'

register_elsewhere web web-1 10.0.0.9
eval "$(example 'muster ctl service set web')"
expect '"protect_threshold":0.01' 'muster ctl service show web -w json'
