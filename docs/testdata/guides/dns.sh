register_elsewhere web web-1 10.0.0.7
register_elsewhere web web-2 10.0.0.8
start_enrolled_agent
agent=$!
addresses() { eval "$(example 'dig ')" | grep -c 'IN.A.10\.0\.0\.[78]$'; }
expect ^2 addresses
eval "$(example 'muster ctl service set')"
expect ^1 addresses
expect ^2 'dig -p 8600 @127.0.0.1 +short web.svc.muster.internal SRV | wc -l'
resolves web-1.web.default 10.0.0.7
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
