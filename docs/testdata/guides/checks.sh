prepare
register_elsewhere db db-1 10.0.0.12
application > app.log 2>&1 &
app=$!
eventually curl -sf localhost:8080
block yaml > agent.yaml
start_enrolled_agent --config agent.yaml
resolves api 10.0.0.11
for check in http grpc alias; do expect PASSING "muster agent checks | grep -w $check"; done

kill $app
resolves api
expect 'CRITICAL.*refused' 'muster ctl service show api'
application > app.log 2>&1 &
resolves api 10.0.0.11

muster ctl service deregister db/db-1
expect CRITICAL 'muster agent checks | grep -w alias'
resolves api
