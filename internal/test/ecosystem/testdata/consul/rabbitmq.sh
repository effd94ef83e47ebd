# Starts two RabbitMQ nodes at once, each with its own agent. $RABBIT holds RabbitMQ's programs.
PATH=$RABBIT/../lib/rabbitmq/sbin:$RABBIT:$PATH
export LANG=C.UTF-8 RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins RABBITMQ_MNESIA_BASE=$PWD/data RABBITMQ_LOG_BASE=$PWD RABBITMQ_LOGS=-
echo '[rabbitmq_peer_discovery_consul].' > plugins
(umask 077; echo secret > .erlang.cookie)
muster server $SERVER_FLAGS > server.log 2>&1 &
await 'muster ctl endpoint health'
await "$SET_UP"
for i in 1 2; do
  muster agent $AGENT_FLAGS --data-dir agent$i --node-name h$i --node-addr 127.0.0.$i --consul-listen 127.0.0.1:850$i > agent$i.log 2>&1 &
  await "curl -sSf 127.0.0.1:850$i/v1/agent/self"
  cat > rabbit$i.conf <<CONF
listeners.tcp.default = 127.0.0.$i:567$i
cluster_formation.peer_discovery_backend = consul
cluster_formation.consul.host = 127.0.0.1
cluster_formation.consul.port = 850$i
cluster_formation.consul.svc_addr = 127.0.0.$i
cluster_formation.consul.svc_port = 567$i
CONF
done
for i in 1 2; do
  RABBITMQ_NODENAME=rabbit$i@localhost RABBITMQ_CONFIG_FILE=$PWD/rabbit$i.conf RABBITMQ_DIST_PORT=2567$i rabbitmq-server > rabbit$i.log 2>&1 &
done
for i in 1 2; do await "grep 'Server startup complete' rabbit$i.log" 600; done
for i in 1 2; do
  await "rabbitmqctl -n rabbit$i@localhost cluster_status --formatter json | jq -e '.running_nodes | length == 2'" 180
done
must 'rabbitmqctl -n rabbit1@localhost add_vhost shared && rabbitmqctl -n rabbit2@localhost list_vhosts | grep shared'
await '[ "$(dig @127.0.0.1 -p 8600 +short rabbitmq.service.muster.internal | sort | xargs)" = "127.0.0.1 127.0.0.2" ]'
# The node that joined took the startup lock and released it.
await "curl -sSf '127.0.0.1:8501/v1/kv/rabbitmq?recurse' | jq -e 'length == 1 and .[0].LockIndex > 0 and .[0].Session == null'"
