package ecosystem

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

// The kernel prefers a temporary address as the source for every other address of the subnet.
const privacyAddresses = `
echo 2 > /proc/sys/net/ipv6/conf/eth1/use_tempaddr
echo 0 > /proc/sys/net/ipv6/conf/eth1/accept_dad
ip addr add fd00::2/64 dev eth1 mngtmpaddr nodad
until ip addr show temporary -tentative | grep -q fd00; do sleep 0.1; done
`

func TestWildcardNameServerHasTheHostsStableAddresses(t *testing.T) {
	slot.Parallel(t)
	got := runIsolated(t, privacyAddresses+`
$0 dns --listen 0.0.0.0:54 > v4.log 2>&1 &
$0 dns --listen :55 > both.log 2>&1 &
for port in 54 55; do
  until dig @127.0.0.1 -p $port +short +tries=1 +time=1 web.svc.muster.internal | grep -q '^127'; do sleep 0.1; done
  dig @127.0.0.1 -p $port +short ns.dns.muster.internal A ns.dns.muster.internal AAAA
done`)
	if want := []string{"10.9.8.7", "10.9.8.7", "fd00::2"}; !slices.Equal(strings.Fields(got), want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMembersAndServicesChooseAStableAddress(t *testing.T) {
	requireAll(t)
	got := runIsolated(t, privacyAddresses+`
export HOME=$PWD XDG_CONFIG_HOME=$PWD MUSTERCTL_PROFILE=$PWD/admin
mount -t proc proc /proc
unshare -n sleep 600 & holder=$!
until grep -qx sleep /proc/$holder/comm; do sleep 0.1; done
ip link set eth0 netns $holder
remote="nsenter -t $holder -n"
$remote sh -ec 'ip link set lo up; ip link set eth0 up; ip addr add fd00::1/64 dev eth0 nodad'
$remote $0 server --name m1 --data-dir m1 --init fd00::1 --admin-profile $PWD/admin > m1.log 2>&1 &
until [ -e admin/client.crt ]; do sleep 0.1; done
until token=$($remote $0 ctl token create --for member); do sleep 0.1; done
MUSTER_ENROLL_TOKEN=$token $0 server --name m2 --data-dir m2 --dns-listen= > m2.log 2>&1 &
cluster='--endpoints https://[fd00::1]:2379 --cacert admin/ca.crt --cert admin/client.crt --key admin/client.key'
$0 registrar run $cluster --name route --port 80 > route.log 2>&1 &
for spec in iface:eth1 cidr:fd00::/64; do
  $0 registrar run $cluster --name ${spec%%:*} --port 80 --addr $spec > spec.log 2>&1 &
done
for name in route iface cidr; do
  until $remote dig @127.0.0.1 -p 8600 +short $name.svc.muster.internal AAAA | grep ^fd00; do sleep 0.1; done
done
until $remote $0 ctl member list | grep -o 'm2, [^,]*'; do sleep 0.1; done`)
	if want := strings.Repeat("fd00::2\n", 3) + "m2, https://[fd00::2]:2380\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
