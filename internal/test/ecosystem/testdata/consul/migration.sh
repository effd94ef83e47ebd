# Follows docs/operate/from-consul.md, whose scripts are in the current directory.
put() { curl -sS --fail-with-body -X PUT "127.0.0.1:8500/v1/$1" -d "${2-}" > put.log || fail "PUT $1"; }
get() { curl -sS --fail-with-body "127.0.0.1:$1/v1/$2"; }
resolve() { dig @127.0.0.1 -p 53 +short +tries=1 +time=10 "$1.service.consul" | sort | xargs; }
forward_to() { echo "server=/consul/127.0.0.1#$1" > upstream; }
# Everything that the agent routes say about definitions and states, except what probes print.
definitions() {
  get "$1" agent/services | jq -S 'map_values({ID, Service, Address, Port, Weights, EnableTagOverride, Tags: (.Tags // []), Meta: (.Meta // {})})'
  get "$1" agent/checks | jq -S 'map_values({Name, Status, Notes, ServiceID, Type, Output: (if .Type == "ttl" then .Output else "" end)})'
}
external() {
  get "$1" catalog/node/db.example.com | jq -S '[(.Node | {Node, Address, team: .Meta.team}), (.Services[] | {ID, Service, Port, Tags: (.Tags // [])})]'
  get "$1" health/node/db.example.com | jq -S 'map({CheckID, Name, Status, Output, ServiceID}) | sort'
}

for i in 7 8 9; do ip address add 10.0.0.$i/32 dev lo; done
echo well > healthz
python3 -m http.server 8080 > /dev/null 2>&1 &
mkdir consul.d
mv web.json consul.d
cat > consul.d/consul.hcl <<'HCL'
server = true
bootstrap = true
node_name = "h1"
bind_addr = "10.0.0.7"
data_dir = "consul-data"
disable_update_check = true
performance { raft_multiplier = 1 }
HCL
echo 'service { name = "batch" port = 81 check { ttl = "10m" } }' > consul.d/batch.hcl
consul agent -config-dir consul.d > consul.log 2>&1 &
consul=$!
await 'consul kv put app/greeting hello'

# What Consul holds before the migration.
printf 'a\n\000\377\n' | must "consul kv put 'app/with space' -"
must 'consul kv put app/folder/ "" && consul kv put -flags 18446744073709551615 app/中文 1 && consul kv put -flags 7 flagged ""'
put agent/service/register '{"Name": "api", "ID": "api:1", "Address": "10.0.0.8", "Port": 8080, "Tags": ["z", "a"], "Meta": {"v": "1"},
  "Weights": {"Passing": 5, "Warning": 2}, "Checks": [{"TTL": "15s", "Notes": "beat"},
  {"CheckID": "api http", "Name": "API", "HTTP": "http://10.0.0.8:8080/healthz", "Interval": "1s", "Header": {"X": ["y"]}}]}'
put agent/service/register '{"Name": "api", "ID": "resting", "Weights": {"Passing": 2, "Warning": 1}, "Address": "10.0.0.9", "Port": 8080}'
put 'agent/service/maintenance/resting?enable=true&reason=new+disk'
put agent/service/register '{"Name": "api", "ID": "broken", "Weights": {"Passing": 2, "Warning": 1}, "Address": "10.0.0.7", "Port": 1, "Check": {"TCP": "10.0.0.7:1", "Interval": "1s"}}'
put agent/service/register '{"Name": "Short_Lived", "Port": 82, "Check": {"TTL": "10m"}}'
put agent/check/update/service:Short_Lived '{"Status": "warning", "Output": "slow"}'
put agent/check/register '{"Name": "disk", "TTL": "10m", "Status": "passing"}'
put agent/check/pass/service:batch?note=done
put catalog/register '{"Node": "db.example.com", "Address": "10.0.1.1", "NodeMeta": {"team": "data"}, "Service": {"Service": "db", "Port": 5432, "Tags": ["main"]},
  "Checks": [{"Name": "ping", "Status": "passing"}, {"Name": "sql", "ServiceID": "db", "Status": "warning", "Output": "lag"}]}'
put catalog/register '{"Node": "db.example.com", "Address": "10.0.1.1", "SkipNodeUpdate": true, "Service": {"Service": "db", "ID": "old", "Address": "10.0.1.2", "Port": 5432},
  "Check": {"Name": "old", "ServiceID": "old"}}'
# The program api registered once, and from now on only sends heartbeats.
while :; do curl -s -X PUT 127.0.0.1:8500/v1/agent/check/pass/service:api:1:1 > /dev/null; sleep 1; done &
consul lock jobs/nightly 'touch held; until [ -e release ]; do sleep 0.1; done' > lock.log 2>&1 &
holder=$!
put session/create '{"Behavior": "delete"}'
session=$(jq -r .ID put.log)
put "kv/leader?acquire=$session" h1

forward_to 8600
dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --cache-size=0 --servers-file=upstream --listen-address=127.0.0.1 --bind-interfaces > dnsmasq.log 2>&1 &
dnsmasq=$!
answers() { echo "$(resolve v2.web), $(resolve api), $(resolve batch), $(resolve db)"; }
want='10.0.0.7, 10.0.0.8, 10.0.0.7, 10.0.1.1'
await '[ -e held ] && answers && [ "$(answers)" = "$want" ]'
while :; do answers >> answers.log; sleep 0.05; done &
more_answers() { local n=$(($(wc -l < answers.log) + 10)); await "((\$(wc -l < answers.log) >= $n))"; }
touch answers.log

muster server --dns-zone consul --dns-listen 127.0.0.1:8602 > server.log 2>&1 &
await 'muster ctl endpoint health'
must '. ./copy-keys'
eval "exec $(cat start-agent)" > agent.log 2>&1 &
agent=$!
await 'get 8501 agent/self'
must '. ./copy-once'
eval "exec $(cat keep-copying)" > copying.log 2>&1 &
copying=$!
must '. ./copy-external'
in_step() { await '. ./compare && diff <(definitions 8500) <(definitions 8501)'; }
in_step
must 'diff <(external 8500) <(external 8501)'
instances() { get 8501 catalog/services | jq -r 'keys[]' | while read -r name; do get 8501 "health/service/$name" | jq -c '.[]'; done; }
must '[ "$(instances | wc -l)" = 8 ]'

forward_to 8602
kill -HUP $dnsmasq
await 'grep "nameserver 127.0.0.1#8602" dnsmasq.log'
more_answers

# Consul keeps changing while the lookups go to Muster.
put agent/service/deregister/Short_Lived
put agent/service/register '{"Name": "late", "Port": 83}'
put 'agent/service/maintenance/late?enable=true'
put agent/check/register '{"Name": "extra", "TTL": "10m", "Status": "passing"}'
must 'consul kv put app/greeting goodbye'
in_step
put 'agent/service/maintenance/late?enable=false'
put agent/check/deregister/extra
in_step

must '[ "$(. ./list-locks | xargs)" = "jobs/nightly/.lock leader" ]'
touch release
wait $holder || fail "consul lock"
put "session/destroy/$session"
must '[ -z "$(. ./list-locks)" ]'
must '. ./copy-keys-again'
consul kv export > keys.json
definitions 8500 > definitions.json
kill $copying
must '. ./copy-once'
kill $consul
wait $consul
kill $agent
wait $agent
eval "exec $(sed 's/127.0.0.1:8501/127.0.0.1:8500,&/' start-agent)" >> agent.log 2>&1 &
await 'definitions 8500 | diff definitions.json -'
must 'consul kv export | diff keys.json - && [ "$(jq length keys.json)" = 5 ]'
must 'consul lock jobs/nightly true'

# The copied TTL check now depends on the program's own heartbeats.
must 'curl -sSf -X PUT 127.0.0.1:8500/v1/agent/check/warn/service:api:1:1'
await 'get 8500 agent/checks | jq -e ".[\"service:api:1:1\"].Status == \"passing\""'
more_answers
sort answers.log | uniq -c
! grep -vxF "$want" answers.log || fail "the client got wrong answers"
