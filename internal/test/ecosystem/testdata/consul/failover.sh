# Changes the tags of services in the Consul in $CONSUL, beside a secure cluster from the migration guide.
put() { curl -sS --fail-with-body -X PUT "127.0.0.1:$1/v1/$2" -d "${3-}" > put.log || fail "PUT $2"; }
fields() { echo "\"ID\": \"redis\", \"Port\": ${2-6379}, \"Tags\": [\"$1\"], \"EnableTagOverride\": true"; }
retag() { put 8500 catalog/register "{\"Node\": \"h1\", \"SkipNodeUpdate\": true, \"Service\": {\"Service\": \"redis\", $(fields "$1")}}"; }
register() { put "$1" agent/service/register "{\"Name\": \"redis\", $(fields "${@:2}"), \"Check\": {\"TTL\": \"1h\", \"Status\": \"passing\"}}"; }
define() {
  echo "service { name = \"redis\" port = ${2-6379} tags = [\"$1\"] enable_tag_override = true check { ttl = \"1h\" status = \"passing\" } }" > consul.d/redis.hcl
}
resolves() { await "dig @127.0.0.1 -p 8601 +short $1.redis.service.consul | grep -x 10.0.0.7" 20; }
reports() {
  . ./copy-once > once.log 2>&1
  must "[ $? = 1 ] && grep '$1' once.log"
  await "grep '$1' copying.log" 20
}
start_agent() {
  eval "exec $(cat start-agent) --etcd-listen 127.0.0.1:2479" >> agent.log 2>&1 &
  agent=$!
  await 'curl -sSf 127.0.0.1:8501/v1/catalog/nodes | grep h1'
}

ip address add 10.0.0.7/32 dev lo
mkdir consul.d
define master
echo '{"service": {"name": "plain", "tags": ["b", "a"], "enable_tag_override": false}}' > consul.d/plain.json
"$CONSUL" agent -server -bootstrap -node h1 -bind 10.0.0.7 -data-dir consul-data -config-dir consul.d \
  -hcl 'disable_update_check = true performance { raft_multiplier = 1 }' > consul.log 2>&1 &
muster server --init 127.0.0.1 --name m1 --dns-listen '' > server.log 2>&1 &
await 'muster ctl role list'
must 'bash -e prepare'
must 'muster ctl token list -w json | jq -e "(.tokens[0].expires[:19] + \"Z\" | fromdate) > now + 60 * 86400"'
start_agent
await '"$CONSUL" catalog services | grep redis'

# The roles allow a reload, but no access to another host's record.
must '"$CONSUL" reload -http-addr 127.0.0.1:8501'
for verb in put range; do
  curl -sS 127.0.0.1:2479/v3/kv/$verb -d "{\"key\": \"$(printf /muster/hosts/h2 | base64)\"}" > denied.log
  must 'grep "permission denied" denied.log'
done

# The setting alone causes only warnings.
await 'grep "WARN.*redis.hcl.*enable_tag_override" agent.log'
must 'muster agent status --data-dir agent | grep "enable_tag_override.*redis"'
mkdir other.d
echo '{"services": [{"Name": "camel", "EnableTagOverride": true}]}' > other.d/camel.json
must 'muster agent validate --services-dir other.d 2>&1 | grep "Warning.*enable_tag_override.*camel"'
must '! grep "WARN.*plain" agent.log'
must '. ./copy-once'
eval "exec $(cat keep-copying)" > copying.log 2>&1 &

# The first remedy corrects the file.
retag replica
reports 'redis.*tags ..replica.. instead of ..master'
define replica
must '"$CONSUL" reload'
await '. ./copy-once && tail -n 1 copying.log | grep "up to date"' 20
register 8500 replica 6380
reports 'redis.*port 6380 instead of 6379'
define replica 6380
must '"$CONSUL" reload'
await '. ./copy-once' 20

# The second takes the service out of its file.
register 8500 replica
rm consul.d/redis.hcl
must '"$CONSUL" reload'
await '. ./copy-once && grep "WARN.*enable_tag_override.*default/redis" agent.log' 20
must '! muster agent status --data-dir agent | grep enable_tag_override'
retag master
resolves master
register 8500 standby
resolves standby
register 8501 moved
must '. ./copy-once'
resolves moved

# An enrolled host no longer needs the token.
must 'muster ctl token revoke "$(cat token)"'
kill $agent
wait $agent
start_agent
cat copying.log
