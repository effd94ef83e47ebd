prepare
mount -t tmpfs tmpfs /run || exit
mkdir -p /run/muster /etc/ssl/certs
ip address add 10.0.0.7/16 dev eth0
start_enrolled_agent
register_elsewhere db db-1 10.0.0.12
muster pki init
muster pki issue member api api.example.com
cp pki/ca.crt /etc/ssl/certs/ca-certificates.crt
application --udp :53 --cert pki/api/server.crt --key pki/api/server.key > app.log 2>&1 &
app=$!
eventually curl -sf localhost:8080

block yaml | sed '/^store:/,/^$/d' > /etc/muster/registrar.yaml
# Unless the real root runs the test, the directory / belongs to another user.
[ -O / ] || sed -i '/- exec:/d; /warn_codes:/d' /etc/muster/registrar.yaml
muster registrar --config /etc/muster/registrar.yaml --data-dir h12 > registrar.log 2>&1 &
registrar=$!
expect '^10.0.0.7' 'curl -sf -o /dev/null -X PUT 127.0.0.1:8501/v1/pass/ttl; dig @127.0.0.1 -p 8600 +short v2.tag.api.svc.muster.internal'
expect 'started with --docker' 'curl -s --unix-socket /run/muster/registrar.sock localhost/v1/status'
kill $registrar
resolves api
kill -INT $registrar # skips the rest of the drain
wait $registrar || exit
expect '^0' 'muster ctl get /muster/v1/inst/default/api/ --prefix -w json | jq ".count // 0"'
kill $app; wait $app
