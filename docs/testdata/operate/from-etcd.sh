# pages_test.go sets $etcd to Debian's etcd, version 3.4.
add_addresses
for name in m1 m2 m3 m4; do
  configure $name
  mkdir hosts/$name/etc/etcd
  # etcd compares a peer's certificate with its source address, which all hosts share here.
  rm -r pki/$name
  muster pki issue member $name 10.0.0.${name#m} 10.0.0.100 --dir pki
  cp -r pki/$name hosts/$name/etc/etcd/tls
done
sed -i /MUSTER_JOIN/d hosts/m4/etc/muster/server.env
# The client's certificate works only if the page copies etcd's certificates.
rm -r hosts/m1/etc/muster/tls

# start_etcd starts etcd on the current host, with the name, URLs and certificates of server.env.
start_etcd() {
  local root=$work/hosts/$host url=https://10.0.0.${host#m}
  ( (
    set -a
    . <(sed "/JOIN/d; s/^MUSTER/ETCD/; s#=/etc/muster#=$root/etc/etcd#" "$root/etc/muster/server.env")
    "$etcd" --data-dir "$root/var/lib/etcd" --enable-v2 --snapshot-count 10 --bcrypt-cost 4 \
      --advertise-client-urls "$url:2379" --initial-advertise-peer-urls "$url:2380" \
      --initial-cluster "$host=$url:2380" &
    echo $! > "$root/pid"
    wait $!
    rm "$root/pid"
  ) >> "$work/etcd-$host.log" 2>&1 & )
  eventually test -s "$root/pid"
}

# client runs etcd's own client against m1, and v2 sends a request for a v2 key there.
client() {
  etcdctl --endpoints https://10.0.0.1:2379 --user root:secret \
    --cacert "$MUSTERCTL_CACERT" --cert "$MUSTERCTL_CERT" --key "$MUSTERCTL_KEY" "$@"
}
v2() { request_as pki/anne "https://10.0.0.1:2379/v2/keys$1" "${@:2}" || exit; }

# listing prints the keys from $1 on with their revisions and leases, the leases by ID, the users and the roles.
listing() {
  client get "${1-}" --from-key -w fields | grep -vE '^"(ClusterID|MemberID|RaftTerm)"' &&
    client lease list | sort && client user list && client user get anne && client role list && client role get app
}

# v3_listing omits what the v2 keys add: revisions, and a lease whose ID begins with "v2".
v3_listing() { listing a | grep -vE '^("Revision"|found |7632)'; }

on m1 start_etcd
eventually client get a
v2 /service/main/config -X PUT --data-urlencode 'value={"a": "b&c"}'
v2 /deleted/key -X PUT -d value=x
lease=$(client lease grant 3600 | cut -d' ' -f2)
for command in 'put a 1' 'put gone x' 'del gone' 'put a 2' 'put a 3' "put locks/job x --lease $lease" 'put app/1 x' \
  'role add root' 'role add app' 'role grant-permission app --prefix readwrite app/' 'user add root:secret' \
  'user add anne:pass' 'user grant-role root root' 'user grant-role anne app' 'auth enable'; do
  client $command || exit
done
v3_listing > before || exit
client snapshot save etcd.db
expect 'holds no v2 keys.*Restored' 'muster ctl snapshot restore etcd.db --data-dir from-etcd'
expect 'holds no v2 keys.*snapshot restore' 'muster import etcd.db --data-dir unused'
v2 /service/main/leader -X PUT -d value=m1 -d ttl=3600
v2 /deleted/key -X DELETE
v2 "$(v2 /queue -d value=x | jq -r .node.key)" -X DELETE
v2 /tasks -d value=old
#: after user list
v3_listing | diff before - || exit
#: before make-mirror
expect '^\{"a": "b&c"\}.m1.$' 'client get /service/ --prefix --print-value-only'
v2 /tasks -u root:secret -d value=new
expect '^old.new.$' 'client get /tasks/0 --prefix --print-value-only'
# The mirror is an alternative to the import, so etcd takes m1's address again.
on m1 systemctl stop muster
on m1 start_etcd
on m4 systemctl start muster
eventually client get a
#: background make-mirror
#: after make-mirror
mirror=$!
keys='MUSTERCTL_ENDPOINTS=https://10.0.0.4:2379 muster ctl get "" --prefix --keys-only | xargs'
expect '^a app/1 locks/job.$' "$keys"
#: retry get mirrored
#: after get mirrored
kill $mirror
expect '^a app/1 locks/job mirrored.$' "$keys"
expect '^found 1 leases' 'MUSTERCTL_ENDPOINTS=https://10.0.0.4:2379 muster ctl lease list'
signal m1 TERM
on m1 systemctl start muster
listing > before || exit
#: after snapshot save
expect '^Restored' 'muster ctl snapshot restore backup.db --data-dir from-muster'
#: after --no-block etcd
for n in 2 3; do
  etcdctl snapshot restore backup.db --data-dir hosts/m$n/var/lib/etcd --name m$n \
    --initial-advertise-peer-urls https://10.0.0.$n:2380 $(example ' *--initial-cluster ')
  on m$n start_etcd
done
eventually client get a
listing | diff before - || exit
client lease revoke "$lease"
expect '^$' 'client get locks/job'
