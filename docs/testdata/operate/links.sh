add_addresses
echo secret > password

connect_as_root() {
  export MUSTERCTL_ENDPOINTS=https://$1:2379
  export MUSTERCTL_CACERT=pki/root/ca.crt MUSTERCTL_CERT=pki/root/client.crt MUSTERCTL_KEY=pki/root/client.key
}
profile_us() { connect_as_root 10.0.1.1; }
profile_eu() { connect_as_root 10.0.2.1; }

start_datacentre() {
  muster pki init; muster pki issue member m "$1"; muster pki issue client root
  muster server --name "$host" --listen-client-urls "https://$1:2379" --listen-peer-urls http://127.0.0.$2:2380 \
    --dns-listen "$1:8600" --initial-root-password-file "$work/password" --client-cert-auth \
    --cert-file pki/m/server.crt --key-file pki/m/server.key --trusted-ca-file pki/m/ca.crt > "$work/$host.log" 2>&1 &
  eventually muster ctl dc name "$host"
}
on us start_datacentre 10.0.1.1 1
on eu start_datacentre 10.0.2.1 2
#: background muster link eu
#: retry dc list
#: after get /eu/config/limit
# The link's user may not write to the local registry.
on us env MUSTERCTL_CERT=pki/copy-eu/client.crt MUSTERCTL_KEY=pki/copy-eu/client.key \
  muster ctl put /muster/v1/svc/default/web '{}' 2>&1 | grep 'permission denied' || exit
#: retry eu refuses the link
