package e2e

import (
	"crypto/tls"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// wantSynced checks the endpoints that etcd's client has after reading the member list.
func wantSynced(t *testing.T, cfg clientv3.Config, endpoint, want string) {
	t.Helper()
	cfg.Endpoints, cfg.DialTimeout = []string{endpoint}, waitTimeout
	cl := must[*clientv3.Client](t)(clientv3.New(cfg))
	defer cl.Close()
	if err := cl.Sync(within(t, waitTimeout)); err != nil {
		t.Fatalf("%s: %v", endpoint, err)
	}
	if got := slices.Compact(cl.Endpoints()); !slices.Equal(got, []string{want}) {
		t.Errorf("a client of %s has moved to %q, want %s", endpoint, got, want)
	}
}

// startGRPCProxy returns the address of a new grpc-proxy.
func startGRPCProxy(t *testing.T, args ...string) string {
	t.Helper()
	addr, metrics := freePort(t), freePort(t)
	args = append([]string{"grpc-proxy", "start", "--listen-addr", addr, "--metrics-addr", metrics}, args...)
	start(t, program.NewOutput(), "", nil, muster, args...).Await(t, waitTimeout, "is ready")
	return addr
}

func TestGRPCProxyListsItselfToEtcdClients(t *testing.T) {
	t.Parallel()
	member := startCluster(t, 1).Members[0].Client
	proxy := startGRPCProxy(t, "--endpoints", member)
	published := cluster.StartProxy(t, proxy).Endpoints[0]
	for _, addr := range []string{proxy, published} {
		wantSynced(t, clientv3.Config{}, addr, "http://"+addr)
		wantText(t, mustRequest(t, "", "POST", addr+"/v3/cluster/member/list", "{}"), `["http://`+addr+`"]`)
		wantText(t, mustCtl(t, addr, "member", "list"), "http://"+member)
		wantText(t, mustCtl(t, addr, "endpoint", "status", "--cluster"), "http://"+member)
	}

	const shared = "http://proxies.test:2379"
	wantSynced(t, clientv3.Config{}, startGRPCProxy(t, "--endpoints", member, "--advertise-client-url", shared), shared)

	secure := cluster.StartProxy(t, startGRPCProxy(t, "--endpoints", member, "--auto-tls")).Endpoints[0]
	wantSynced(t, clientv3.Config{TLS: &tls.Config{InsecureSkipVerify: true}}, secure, "https://"+secure)
}

func TestAgentListsAPlainClustersMembers(t *testing.T) {
	t.Parallel()
	member := startCluster(t, 1).Members[0].Client
	h := newAgentHost(t, t.TempDir(), "services: []\n")
	h.start(t, muster, member)
	wantSynced(t, clientv3.Config{}, h.etcd, "http://"+member)
}

func TestAgentListsItselfToCallersThatLackTheMembersTLS(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	c.Ctl(t, "user", "add", "shop:a-long-password")
	member, dir := "https://"+c.Members[0].Client, c.Profile("default")
	h, secure := newEnrolledHost(t, "node-name: h1\nenroll-file: token\n"), cluster.FreeAddr(t)
	h.write(t, "token", c.Token(t, "--for=agent"))
	plain := h.etcd
	h.etcd = strings.Join([]string{"http://" + plain, secure}, ",")
	h.run(t, nil, "--etcd-cert-file", filepath.Join(dir, "client.crt"),
		"--etcd-key-file", filepath.Join(dir, "client.key"))

	cfg := clientv3.Config{Username: "shop", Password: "a-long-password"}
	published := cluster.StartProxy(t, plain).Endpoints[0]
	wantSynced(t, cfg, plain, "http://"+plain)
	wantSynced(t, cfg, published, "http://"+published)
	wantText(t, mustCtl(t, plain, "member", "list", "--user", "shop:a-long-password"), member)

	cfg.TLS = &tls.Config{InsecureSkipVerify: true}
	wantSynced(t, cfg, secure, member)
}
