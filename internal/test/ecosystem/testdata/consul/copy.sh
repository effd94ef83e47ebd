# Runs `muster from-consul` beside the Consul in $CONSUL, which has ACLs.
put() { curl -sS --fail-with-body -H "X-Consul-Token: root" -X PUT "127.0.0.1:8500/v1/$1" -d "${2-}" > put.log || fail "PUT $1"; }
move() { curl -sS --fail-with-body -X PUT "127.0.0.1:8501/v1/$1" -d "${2-}" > put.log || fail "PUT $1"; }
token() { "$CONSUL" acl policy create -name "$1" -rules "$2" > /dev/null && put acl/token "{\"Policies\": [{\"Name\": \"$1\"}]}" && jq -r .SecretID put.log; }
copy() { muster from-consul copy consul-data --once --data-dir agent; }
compare() { muster from-consul compare --data-dir agent "$@"; }
has() { must "curl -sSf 127.0.0.1:8501/v1/agent/services | jq -r 'keys | join(\" \")' | tee /dev/stderr | grep -x '$1'"; }
# refuses COMMAND PATTERN... requires a failure whose output has all patterns.
refuses() {
  ! eval "$1" > refusal.log 2>&1 || fail "$1 succeeded"
  for pattern in "${@:2}"; do must "grep -e '$pattern' refusal.log"; done
}
start_agent() {
  muster agent --data-dir agent --node-name h1 --node-addr 127.0.0.1 --services-dir consul.d --consul-listen 127.0.0.1:8501 \
    --dns-listen 127.0.0.1:8601 --dns-zone consul "$@" > agent.log 2>&1 &
  agent=$!
  await 'curl -sSf 127.0.0.1:8501/v1/catalog/nodes | grep h1'
}

mkdir consul.d
cat > consul.d/consul.hcl <<'HCL'
server = true
bootstrap = true
node_name = "h1"
bind_addr = "127.0.0.1"
data_dir = "consul-data"
disable_update_check = true
performance { raft_multiplier = 1 }
acl { enabled = true default_policy = "deny" tokens { master = "root" default = "root" } }
recursors = ["127.0.0.1:1"]
alt_domain = "site.test"
dns_config { only_passing = true }
service { name = "filed" port = 80 }
HCL
"$CONSUL" agent -config-dir consul.d > consul.log 2>&1 &
consul=$!
muster server --dns-listen '' > server.log 2>&1 &
start_agent
await '"$CONSUL" catalog services | grep filed'
reader=$(token reader 'agent_prefix "" {policy="read"} node_prefix "" {policy="read"} service_prefix "" {policy="read"}')
narrow=$(token narrow 'agent_prefix "" {policy="read"}')
export CONSUL_HTTP_TOKEN=$reader

put agent/service/register '{"Name": "db", "ID": "primary", "Address": "10.0.0.1", "Port": 1, "Check": {"TTL": "1h"}}'
put agent/service/register '{"Name": "db", "ID": "standby", "Address": "10.0.0.2", "Port": 1, "Check": {"TTL": "1h"}}'
put agent/service/register '{"Name": "named", "Address": "host.example.com", "Port": 2, "Tags": ["a.b", "x=/y"]}'
put agent/check/pass/service:primary
put agent/check/warn/service:standby
put 'agent/service/maintenance/filed?enable=true'
put agent/service/register '{"Name": "named", "ID": "heavy", "Port": 2, "Weights": {"Passing": 9, "Warning": 1}}'
put catalog/register '{"Node": "bastion", "Address": "10.0.0.3"}'
put catalog/register '{"Node": "dead", "Address": "10.0.0.4", "Service": {"Service": "db"}, "Check": {"Name": "serfHealth"}}'
must copy
move agent/service/register '{"Name": "moved", "Port": 3}'
put agent/service/register '{"Name": "late", "Port": 4}'
refuses compare 'only_passing: Consul has true' 'zone site.test.: only in Consul' 'db.service.consul. A: .*10.0.0.2' \
  'moved on h1: only in Muster' 'late on h1: only in Consul' 'setting alt_domain has no effect' 'named on h1: weight' \
  'recursors: Consul has' 'node bastion: only in Consul' 'copy. is not running'
must '! grep dead refusal.log'
put agent/service/deregister/heavy
must 'grep "WARN.*dns_config.only_passing" agent.log'

kill $agent
wait $agent
start_agent --dns-only-passing --dns-alt-zone site.test --dns-forward 127.0.0.1:1
must copy
await 'compare db filed late named'
must '! grep -E "WARN.*(only_passing|alt_domain)" agent.log'
has 'filed late moved named primary standby'

# Consul leaves out what a token may not read, and that is no removal.
refuses "CONSUL_HTTP_TOKEN=$narrow copy" CONSUL_HTTP_TOKEN
refuses "CONSUL_HTTP_TOKEN=$narrow compare" CONSUL_HTTP_TOKEN
refuses 'CONSUL_HTTP_ADDR=127.0.0.1:8501 compare' 'has moved already'
refuses 'muster from-consul copy consul.d --data-dir agent' data_dir
has 'filed late moved named primary standby'

# Two programs move under their IDs: one registers again, and one only sends heartbeats.
move agent/service/register '{"Name": "late", "Port": 4}'
move agent/check/pass/service:primary
for id in late primary standby; do put agent/service/deregister/$id; done
must copy
has 'filed late moved named primary'

kill -9 $consul
wait $consul
refuses copy 'Consul does not answer'
refuses compare 'Consul does not answer'
has 'filed late moved named primary'
