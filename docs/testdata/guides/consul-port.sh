prepare
application > app.log 2>&1 &
eventually curl -sf localhost:8080
start_enrolled_agent --consul-listen 127.0.0.1:8500
agent=$!
restart_agent() { kill $agent; wait $agent; start_enrolled_agent "$@"; agent=$!; }
# put URL BODY [FLAG...] prints the answer and its status.
put() { curl -sS -w ' %{http_code}' -X PUT "$1" -d "$2" "${@:3}"; }
web='{"Name": "web", "Port": 8080, "Tags": ["metrics"], "Check": {"HTTP": "http://10.0.0.11:8080", "Interval": "1s"}}'

expect ' 200$' 'put localhost:8500/v1/agent/service/register "$web"'
resolves web 10.0.0.11
expect ' 200$' 'put localhost:8500/v1/kv/app/limit 5'
expect ' 403$' 'put localhost:8500/v1/kv/greeting 5'

# `make ecosystem` installs these programs.
PATH=$(printf "$docs/../bin/%s:" . {consul,traefik}/bin)$PATH
if installed consul; then
  expect '^5' 'consul kv get app/limit'
  expect web 'consul catalog services'
  expect locked 'consul lock app/job echo locked'
fi
if installed consul-template; then
  echo '{{ range service "web" }}{{ .Address }}:{{ .Port }}{{ end }} {{ key "app/limit" }}' > web.tmpl
  expect '10.0.0.11:8080 5' 'timeout 30 consul-template -once -dry -template web.tmpl'
fi
if installed traefik; then
  put localhost:8500/v1/kv/traefik/http/routers/web/rule 'Path(`/`)'
  put localhost:8500/v1/kv/traefik/http/routers/web/service web@consulcatalog
  traefik --global.checknewversion=false --global.sendanonymoususage=false --entrypoints.web.address=127.0.0.1:80 \
    --providers.consul.endpoints=127.0.0.1:8500 --providers.consulcatalog > traefik.log 2>&1 &
  expect '"ok"' 'curl -s localhost'
  kill $!
fi
prometheus=$docs/../bin/prometheus/bin/prometheus # Debian's lacks consul_sd
if installed "$prometheus"; then
  block yaml 1 reference/consul.md > prometheus.yml
  "$prometheus" --web.listen-address 127.0.0.1:9091 > prometheus.log 2>&1 &
  expect '"instance":"10.0.0.11:8080"' 'curl -s localhost:9091/api/v1/targets'
  kill $!
fi

# A connection to the bridge's address is remote, even from the host.
ip address add 172.17.0.1 dev lo
muster pki init
muster pki issue member consul 172.17.0.1
mkdir /etc/ssl
cp pki/ca.crt /etc/ssl/muster-ca.crt
cp pki/consul/server.crt /etc/muster/consul.crt
cp pki/consul/server.key /etc/muster/consul.key
block yaml 1 > tls.yaml
restart_agent --config tls.yaml
. <(block ini | sed s/NAME:PASSWORD/bob:secret/)
remote() { put "$CONSUL_HTTP_ADDR/v1/$1" "$2" --cacert "$CONSUL_CACERT" "${@:3}"; }
expect '^true 200$' 'remote kv/app/limit 6 -H "X-Consul-Token: $CONSUL_HTTP_TOKEN"'
expect ' 403$' 'remote kv/app/limit 7'
expect ' 403$' 'remote agent/service/register "${web/10.0.0.11/localhost}" -H "X-Consul-Token: $CONSUL_HTTP_TOKEN"'
expect '^6$' 'curl -s localhost:8500/v1/kv/app/limit?raw'

echo secret > /etc/muster/apps.password
muster ctl user add apps:secret
muster ctl user grant-role apps guide
block yaml 2 > plain.yaml
restart_agent --config plain.yaml
expect '^true 200$' 'put 172.17.0.1:8500/v1/kv/app/limit 8'
expect ' 403$' 'put 172.17.0.1:8500/v1/kv/app/limit 9 --interface 10.0.0.11'
