start_server
muster agent --data-dir agent --node-name h1 --node-addr 10.0.0.11 --lease-ttl 3s --service '{name: web, ports: {http: 80}}' > h1.log 2>&1 &
h1=$!
if ! $secure; then
  muster agent --data-dir h2 --node-name h2 --node-addr 10.0.0.12 > h2.log 2>&1 &
fi
#: retry node list
#: retry node show
#: after member releases
{ kill -9 "$h1"; wait "$h1"; } 2> /dev/null
#: retry node list
#: retry explain node
