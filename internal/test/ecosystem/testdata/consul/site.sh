# The functions of a host of TestAConsulSiteWithACLsMovesToProduction, which sets NAME and ADDR.
# The token for `muster from-consul` can only read. Programs have the default token.
export CONSUL_HTTP_TOKEN=11111111-1111-1111-1111-111111111111
default_token=22222222-2222-2222-2222-222222222222

as_root() { CONSUL_HTTP_TOKEN=root "$@"; }
put() { curl -sS --fail-with-body -X PUT "127.0.0.1:8500/v1/$1" -d "${2-}" "${@:3}"; }
start() { "${@:2}" > "$1.log" 2>&1 & echo $! > "$1.pid"; }
# Consul 1.7.3 sometimes logs its first signal and keeps running.
stop() {
  while [ -e "/proc/$(cat "$1.pid")/fd/1" ] && kill "$(cat "$1.pid")"; do sleep 1; done
}
start_consul() { start consul consul agent -config-dir /etc/consul.d; }

set_up() {
  local role='retry_join = ["10.0.0.7"] retry_interval = "1s"'
  [ "$ADDR" != 10.0.0.7 ] || role='server = true bootstrap = true'
  mkdir /etc/consul.d
  cat > /etc/consul.d/consul.hcl <<HCL
$role
node_name = "$NAME"
bind_addr = "$ADDR"
data_dir = "/var/lib/consul"
disable_update_check = true
primary_datacenter = "dc1"
performance { raft_multiplier = 1 }
acl { enabled = true default_policy = "deny" token_ttl = "1s" tokens { master = "root" agent = "root" default = "$default_token" } }
HCL
  start_consul
  echo well > healthz
  start web python3 -m http.server 8080
  echo 'server=/consul/127.0.0.1#8600' > upstream
  echo nobody:x:0:0::/:/bin/false > /etc/passwd
  start dnsmasq dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --cache-size=0 --servers-file=upstream \
    --listen-address=127.0.0.1 --bind-interfaces
}

create_tokens() {
  local reads='agent_prefix "" {policy="read"} node_prefix "" {policy="read"} query_prefix "" {policy="read"}'
  as_root consul acl policy create -name reader -rules "$reads"' service_prefix "" {policy="read"}'
  as_root consul acl policy create -name apps -rules 'node_prefix "" {policy="write"} service_prefix "" {policy="write"}'
  as_root consul acl token create -policy-name reader -secret $CONSUL_HTTP_TOKEN
  as_root consul acl token create -policy-name apps -secret $default_token
  put catalog/register '{"Node": "db1", "Address": "10.0.1.1", "Service": {"Service": "db", "Port": 5432}}' -H 'X-Consul-Token: root'
}

# register_web must follow create_tokens. Consul's agent repeats a refused registration only at its
# next full sync, up to two minutes later.
register_web() {
  cp web.json /etc/consul.d
  as_root consul reload
}

# The program api registers once, and from then on only sends heartbeats.
start_api() {
  put agent/service/register '{"Name": "api", "Port": 8080, "Check": {"TTL": "30s"}}'
  put agent/check/register '{"Name": "disk", "TTL": "30s"}'
  start api send_heartbeats
}
beat() { put agent/check/pass/service:api && put agent/check/pass/disk; }
send_heartbeats() { while :; do beat || :; sleep 0.5; done; }

forward_to() {
  echo "server=/consul/127.0.0.1#$1" > upstream
  kill -HUP "$(cat dnsmasq.pid)"
  until grep -a nameserver dnsmasq.log | tail -n 1 | grep "#$1"; do sleep 0.05; done
}

# resolve has the timeout and the attempts of glibc.
resolve() { dig @127.0.0.1 +short +time=5 +tries=2 "$1.service.consul" | grep -v '^;;' | sort | xargs; }
# request requires all instances of both services to be listed, and to answer.
request() {
  local service addresses address
  for service in web api; do
    addresses=$(resolve $service)
    [ "$addresses" = '10.0.0.7 10.0.0.8' ] || { echo "$(date +%T) $service: $addresses"; return 1; }
    for address in $addresses; do curl -sSf -o /dev/null "$address:8080/healthz" || return; done
  done
  echo arrived
}
keep_requesting() {
  until [ -e client.stop ]; do request || :; sleep 0.1; done
  rm client.stop
}
# stop_requesting lets the client finish its request. A signal would leave an error in its log.
stop_requesting() {
  touch client.stop
  while [ -e client.stop ]; do sleep 0.1; done
}
more_requests() {
  local wanted=$(($(wc -l < client.log) + 5))
  until (($(wc -l < client.log) >= wanted)); do sleep 0.1; done
}
