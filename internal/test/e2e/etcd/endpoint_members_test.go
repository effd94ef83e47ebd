package etcd

import (
	"crypto/tls"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// wantSynced checks the endpoints that etcd's client has after reading the member list.
func wantSynced(t *testing.T, cfg clientv3.Config, endpoint, want string) {
	t.Helper()
	cfg.Endpoints, cfg.DialTimeout = []string{endpoint}, harness.WaitTimeout
	cl := harness.Must[*clientv3.Client](t)(clientv3.New(cfg))
	defer cl.Close()
	if err := cl.Sync(harness.Within(t, harness.WaitTimeout)); err != nil {
		t.Fatalf("%s: %v", endpoint, err)
	}
	if got := slices.Compact(cl.Endpoints()); !slices.Equal(got, []string{want}) {
		t.Errorf("a client of %s has moved to %q, want %s", endpoint, got, want)
	}
}

func TestGRPCProxyListsItselfToEtcdClients(t *testing.T) {
	slot.Parallel(t)
	member := harness.StartCluster(t, 1).Members[0].Client
	proxy := harness.StartGRPCProxy(t, "--endpoints", member)
	published := cluster.StartProxy(t, proxy).Endpoints[0]
	for _, addr := range []string{proxy, published} {
		wantSynced(t, clientv3.Config{}, addr, "http://"+addr)
		harness.WantText(t, harness.MustRequest(t, "", "POST", addr+"/v3/cluster/member/list", "{}"),
			`["http://`+addr+`"]`)
		harness.WantText(t, harness.MustCtl(t, addr, "member", "list"), "http://"+member)
		harness.WantText(t, harness.MustCtl(t, addr, "endpoint", "status", "--cluster"), "http://"+member)
	}

	const shared = "http://proxies.test:2379"
	wantSynced(t, clientv3.Config{},
		harness.StartGRPCProxy(t, "--endpoints", member, "--advertise-client-url", shared), shared)

	secure := cluster.StartProxy(t, harness.StartGRPCProxy(t, "--endpoints", member, "--auto-tls")).Endpoints[0]
	wantSynced(t, clientv3.Config{TLS: &tls.Config{InsecureSkipVerify: true}}, secure, "https://"+secure)
}

func TestAgentListsAPlainClustersMembers(t *testing.T) {
	slot.Parallel(t)
	member := harness.StartCluster(t, 1).Members[0].Client
	h := harness.NewAgentHost(t, t.TempDir(), "services: []\n")
	h.Start(t, harness.Muster, member)
	wantSynced(t, clientv3.Config{}, h.Etcd, "http://"+member)
}

func TestAgentListsItselfToCallersThatLackTheMembersTLS(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "user", "add", "shop:a-long-password")
	member, dir := "https://"+c.Members[0].Client, c.Profile("default")
	h, secure := harness.NewEnrolledHost(t, "node-name: h1\nenroll-file: token\n"), cluster.FreeAddr(t)
	h.Write(t, "token", c.Token(t, "--for=agent"))
	plain := h.Etcd
	h.Etcd = strings.Join([]string{"http://" + plain, secure}, ",")
	h.Run(t, nil, "--etcd-cert-file", filepath.Join(dir, "client.crt"),
		"--etcd-key-file", filepath.Join(dir, "client.key"))

	cfg := clientv3.Config{Username: "shop", Password: "a-long-password"}
	published := cluster.StartProxy(t, plain).Endpoints[0]
	wantSynced(t, cfg, plain, "http://"+plain)
	wantSynced(t, cfg, published, "http://"+published)
	harness.WantText(t, harness.MustCtl(t, plain, "member", "list", "--user", "shop:a-long-password"), member)

	cfg.TLS = &tls.Config{InsecureSkipVerify: true}
	wantSynced(t, cfg, secure, member)
}
