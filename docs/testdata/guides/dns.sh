start_server
start_enrolled_agent
agent=$!
for n in 1 2; do
  if $secure; then
    register_elsewhere web web-$n 10.0.0.$((n + 6))
  else
    curl -sf -X PUT 127.0.0.1:2379/v1/services/web/instances/web-$n -d '{"endpoints":[{"name":"http","addr":"10.0.0.'$((n + 6))'","port":80}],"ttl":"1h"}' || exit
  fi
done
#: retry dig
#: retry SRV
#: after SRV
expect '10.0.0.7' 'dig @127.0.0.1 -p 8600 +noall +additional _http._tcp.web.svc.muster.internal SRV'
if ! $secure && installed haproxy; then
  add_addresses
  application --listen :80 > app.log 2>&1 &
  sed -n '/^resolvers muster/,/server-template/p' "$docs/$page" > haproxy.cfg
  eval "$(example 'haproxy -f')"
  expect ok "$(example 'curl --retry')"
fi

addresses() { dig -p 8600 @127.0.0.1 +short web.svc.muster.internal | wc -l; }
eval "$(example 'muster ctl service set')"
expect ^1 addresses
expect ^2 'dig -p 8600 @127.0.0.1 +short web.svc.muster.internal SRV | wc -l'
resolves web-1.web.default 10.0.0.7

if $secure; then
  kill $agent; wait $agent

  # The upstream resolver knows the same services under another zone.
  ip address add 192.0.2.1 dev lo
  ip address add 192.0.2.2 dev lo
  muster dns --listen 192.0.2.1:53 --zone example.org --endpoints https://10.0.0.1:2379 \
    --cacert "$MUSTERCTL_PROFILE/ca.crt" --cert "$MUSTERCTL_PROFILE/client.crt" --key "$MUSTERCTL_PROFILE/client.key" > upstream.log 2>&1 &
  eval "$(example 'muster agent .*--dns-forward') > resolver.log 2>&1 &"
  for zone in muster.internal example.org; do
    expect '^10.0.0.7' "dig @127.0.0.1 +short web-1.web.default.svc.$zone"
  done
fi
