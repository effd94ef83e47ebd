if $secure; then
  eu=$HOME/.config/muster/profiles/eu
  unset MUSTER_ENROLL_TOKEN
  muster server --name eu --init 127.0.0.2 --admin-profile "$eu" --dns-listen= > eu.log 2>&1 &
  eventually muster ctl --profile eu put ready yes
  start_enrolled_agent
fi
register() { request_as "$1" -X PUT "https://$2:2379/v1/services/web/instances/$3" -d '{"endpoints":[{"name":"http","addr":"'"$4"'","port":80}],"ttl":"1h"}'; }
#: insecure muster server --name us
#: background muster server
#: insecure muster server --name eu
#: background muster server
#: insecure us-1
register "$MUSTERCTL_PROFILE" 10.0.0.1 us-1 10.1.0.7
#: before us-1
eventually muster ctl --endpoints 127.0.0.1:2379,127.0.0.2:2379 endpoint health
#: insecure eu-1
register "$eu" 127.0.0.2 eu-1 10.2.0.7
#: insecure dc admit
#: insecure muster link
muster link eu --enroll-file us.token --from-enroll-file eu.token > link.log 2>&1 &
link=$!
#: background muster link
#: after muster link
link=$!
#: retry dc list
#: retry dig
#: retry web.svc.eu.dc
#: insecure dc=eu
request_as "$MUSTERCTL_PROFILE" 'https://10.0.0.1:2379/v1/services/web?dc=eu' | grep 10.2.0.7 || exit
#: before service drain
#: retry dig
#: before service resume
#: retry dig
#: after --failover ''
eval "$(example 'muster ctl service set')" || exit
muster ctl service drain web/us-1 --for 10m
resolves web 10.2.0.7
muster ctl service resume web/us-1
muster ctl service set web --failover ''
#: insecure dc forget
muster ctl dc forget eu || exit
#: after dc forget
wait $link
#: retry dig
#: insecure user delete
