package harness

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
)

const (
	// The names "big" are those that ServedRoutes puts in its paths.
	matrixInstance = keyspace.Instances + "default/big/big"
	secretKey      = "big"
	secretValue    = "hunter2!!"
	secretLease    = 7
)

// operatorWrites lists all that an operator may write.
var operatorWrites = strings.Fields(
	"/muster/v1/ovr/ /muster/v1/ovr-node/ /muster/v1/note/ /muster/v1/note-node/ /muster/vanished/")

// A RoleMatrix is a member with one client for each of the roles operator, auditor and metrics. The
// last is the baseline: what it may do, any reader of the registry may.
type RoleMatrix struct {
	*ManagedCluster
	clients map[string]CertUser // by role; "default" is the administrator
	secrets []string
}

// StartRoleMatrix starts a member from the given binary. The commands are those of the current release.
func StartRoleMatrix(t *testing.T, binary string) *RoleMatrix {
	c := NewManaged(t, "--log-level=debug", "--enable-v2", "--enable-pprof")
	c.Binary = binary
	m := c.NewMember(t)
	c.Launch(t, m, append(ListenFlags(m), "--init="+m.Client)...)
	m.AwaitReady(t)

	x := &RoleMatrix{ManagedCluster: c, clients: map[string]CertUser{}}
	for _, role := range []string{"default", "operator", "auditor", "metrics"} {
		if role != "default" {
			c.Ctl(t, "role", "add", role, "--for", role)
			token := c.TokenFile(t, "--for=client", "--name", role, "--role", role)
			c.Ctl(t, "enroll", "--enroll-file", token, "--profile", role)
		}
		x.clients[role] = DialWithCert(t, m, ProfileTLS(t, c.Profile(role)))
	}

	leases := pb.NewLeaseClient(x.clients["default"])
	Must[*pb.LeaseGrantResponse](t)(leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: secretLease, TTL: 3600}))
	c.Ctl(t, "put", secretKey, secretValue, "--lease", fmt.Sprint(secretLease))
	c.Ctl(t, "put", "/"+secretKey, secretValue)
	c.Ctl(t, "quota", "set", secretKey, "--keys=100")
	c.Ctl(t, "role", "add", "shop", "--for=app", "--services=big")
	c.Ctl(t, "user", "add", "bob:secret")
	c.Ctl(t, "user", "grant-role", "bob", "shop")
	c.Ctl(t, "host-group", "set", "fleet", "--services=big")
	MustRequest(t, "", "PUT", x.proxyAs(t, "default")+"/v1/services/big/instances/big",
		`{"node":"big","ttl":"1h","endpoints":[{"addr":"127.0.0.1","port":1}]}`)

	// These are the value, also in base64, and signs of a password's hash, a key and a token's secret.
	x.secrets = []string{secretValue, "aHVudGVyMiEh", "$2a$", "PRIVATE KEY", `"secret":`}
	x.secrets = append(x.secrets, c.Token(t, "--for=agent", "--role=shop"))
	return x
}

// proxyAs returns a plain HTTP address whose requests reach the member with a role's certificate.
func (x *RoleMatrix) proxyAs(t *testing.T, role string) string {
	transport := &http.Transport{TLSClientConfig: ProfileTLS(t, x.Profile(role)), DisableKeepAlives: true}
	target := &url.URL{Scheme: "https", Host: x.Members[0].Client}
	s := httptest.NewServer(&httputil.ReverseProxy{
		Transport: transport, Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) },
	})
	t.Cleanup(func() { s.Close(); http.DefaultClient.CloseIdleConnections() })
	return s.Listener.Addr().String()
}

// ctlAs runs `muster ctl` with a role's profile, and requires the exit code and the texts.
func (x *RoleMatrix) ctlAs(t *testing.T, role, args string, code int, texts ...string) string {
	t.Helper()
	r := x.TryCtl(t, append([]string{"--profile", role}, strings.Fields(args)...)...)
	if r.Code != code {
		t.Errorf("ctl %s as %s: exit code %d, want %d\n%s%s", args, role, r.Code, code, r.Stdout, r.Stderr)
	}
	WantText(t, r.Stdout+r.Stderr, texts...)
	x.requireNoSecret(t, args, r.Stdout+r.Stderr)
	return r.Stdout
}

func (x *RoleMatrix) requireNoSecret(t *testing.T, request, response string) {
	t.Helper()
	for _, secret := range x.secrets {
		if strings.Contains(response, secret) {
			t.Errorf("%s reveals %q", request, secret)
		}
	}
}

// protected describes everything that neither role may change.
func (x *RoleMatrix) protected(t *testing.T) string {
	admin := x.clients["default"]
	var text strings.Builder
	text.WriteString(x.Ctl(t, "settings") + x.Ctl(t, "token", "list"))
	text.WriteString(x.Ctl(t, "member", "list") + x.Ctl(t, "alarm", "list"))
	for _, key := range []string{secretKey, "/" + secretKey, matrixInstance} {
		fmt.Fprintln(&text, key, admin.Get(t, key).GetModRevision())
	}
	return text.String() + fmt.Sprint(Must[*pb.AuthStatusResponse](t)(
		pb.NewAuthClient(admin).AuthStatus(t.Context(), &pb.AuthStatusRequest{})).AuthRevision)
}

// Check also runs against the last release, in TestClustersAreUpgradedUnderLoad.
func (x *RoleMatrix) Check(t *testing.T) {
	before := x.protected(t)
	for name, check := range map[string]func(*testing.T){
		"operator": x.checkOperator, "auditor": x.checkAuditor,
		"keys": x.checkKeys, "gRPC": x.checkMethods, "HTTP": x.checkRoutes,
	} {
		t.Run(name, func(t *testing.T) {
			check(t)
			if after := x.protected(t); after != before {
				t.Fatalf("before:\n%s\nafter:\n%s", before, after)
			}
		})
	}
}

func (x *RoleMatrix) checkOperator(t *testing.T) {
	x.Ctl(t, "put", keyspace.Vanished+"default/old", "{}")
	for _, args := range []string{
		"service drain big/big", "service show big", "service resume big/big", "explain service big",
		"node drain big", "node list", "node show big", "node resume big", "explain node big", "service forget old",
	} {
		x.ctlAs(t, "operator", args, 0)
	}
	x.Ctl(t, "put", keyspace.Addresses+"gone", "{}")
	for _, args := range []string{
		"token create --for agent", "service set big --dns-ttl 5", "service deregister big/big", "node forget gone",
	} {
		x.ctlAs(t, "operator", args, 1, "administrator")
	}
	x.ctlAs(t, "metrics", "node resume big", 1, "/muster/v1/note-node/big", "--for operator")
}

func (x *RoleMatrix) checkAuditor(t *testing.T) {
	now, file := x.Ctl(t, "settings"), filepath.Join(t.TempDir(), "next.yaml")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	WantText(t, now, "for: operator", "for: auditor")
	write(strings.ReplaceAll(now, "[shop/]", "[shop/, cart/]"))
	want := x.ctlAs(t, "default", "apply -w json "+file, 0, "cart/")
	x.ctlAs(t, "auditor", "apply --yes "+file, 1, "root role")
	x.ctlAs(t, "operator", "settings", 1, "--for auditor")

	if got := x.ctlAs(t, "auditor", "settings", 0); got != now {
		t.Errorf("an auditor's settings are\n%s\nwant\n%s", got, now)
	}
	changes := func(plan string) string { before, _, _ := strings.Cut(plan, `"apply_command"`); return before }
	if got := x.ctlAs(t, "auditor", "apply -w json "+file, 0); changes(got) != changes(want) {
		t.Errorf("an auditor's preview is\n%s\nwant\n%s", got, want)
	}
	x.ctlAs(t, "auditor", "apply --check "+file, 10)
	write(now)
	x.ctlAs(t, "auditor", "apply --check "+file, 0)
	x.ctlAs(t, "auditor", "apply --check --strict "+file, 10, "token")
	write(strings.ReplaceAll(now, "[big]", "[other]"))
	x.ctlAs(t, "auditor", "apply "+file, 1, "change host group fleet", "services that have instances (big)")
	for _, args := range []string{
		"user list", "user get bob", "role list", "role holders", "host-group list", "identity list", "token list",
	} {
		x.ctlAs(t, "auditor", args, 0)
	}
	x.ctlAs(t, "auditor", "role get shop", 0, "shop/")
	x.ctlAs(t, "operator", "dc list", 0, "not listed")
	x.ctlAs(t, "auditor", "service set big --failover ap --dry-run", 0, "ap is not a linked data centre")
}

// checkKeys tries to read and write each kind of key.
func (x *RoleMatrix) checkKeys(t *testing.T) {
	private := []string{secretKey, "/muster/consul/", keyspace.Links, "_muster/"}
	prefixes := []string{secretKey, keyspace.Root, keyspace.DNSRecords, keyspace.WaiterMarks, "_muster/config/"}
	for _, kind := range keyspace.Kinds {
		prefixes = append(prefixes, kind.Prefix)
	}
	for _, role := range []string{"operator", "auditor"} {
		for _, prefix := range prefixes {
			key, client := []byte(path.Join(prefix, "default/x/y")), x.clients[role]
			if slices.ContainsFunc(private, func(p string) bool { return strings.HasPrefix(prefix, p) }) {
				RequireDenied(t, client, "etcdserverpb.KV/Range", &pb.RangeRequest{Key: key})
			}
			if role != "operator" || !slices.Contains(operatorWrites, prefix) {
				RequireDenied(t, client, "etcdserverpb.KV/Put", &pb.PutRequest{Key: key})
				RequireDenied(t, client, "etcdserverpb.KV/DeleteRange", &pb.DeleteRangeRequest{Key: key})
			}
		}
	}
}
