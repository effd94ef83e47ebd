package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

// newServer returns a server from the real binary, which has not been started.
func newServer(t *testing.T) *cluster.Server {
	t.Helper()
	if program == "" {
		t.Skip("skipped with -short: needs the muster binary")
	}
	return cluster.NewServer(t, program, "127.0.0.1", "m0")
}

func serve(t *testing.T) *cluster.Server {
	t.Helper()
	s := newServer(t)
	s.Start(t)
	return s
}

// serveSecurely starts a server that requires TLS and authentication. It returns the flags of an
// ordinary user, which end with --user and its value.
func serveSecurely(t *testing.T) (s *cluster.Server, clientFlags []string) {
	t.Helper()
	s, dir := newServer(t), t.TempDir()
	ca, cert, key := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key")
	authority, err := pki.NewAuthority("bench", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	issued, err := authority.Issue(pki.Request{CommonName: s.Name, Hosts: []string{"127.0.0.1"}, Valid: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(issued.Save(cert, key), authority.Save(ca, filepath.Join(dir, "ca.key"))); err != nil {
		t.Fatal(err)
	}
	url := "https://" + s.Client
	s.Args = []string{
		"--listen-client-urls", url, "--advertise-client-urls", url, "--cert-file", cert, "--key-file", key,
	}
	s.Start(t)

	everything := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte{0}, RangeEnd: []byte{0}}
	auth := func(method string, request proto.Message) Call { return NewCall(AuthMethod+method, request, nil) }
	err = CallAll(t.Context(), s.Client, h2load.Access{TLS: cluster.Credentials{CA: ca}.Config(t)},
		auth("UserAdd", &pb.AuthUserAddRequest{Name: "root", Password: "secret"}),
		auth("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}),
		auth("RoleAdd", &pb.AuthRoleAddRequest{Name: "bench"}),
		auth("RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: "bench", Perm: everything}),
		auth("UserAdd", &pb.AuthUserAddRequest{Name: "bench", Password: "secret"}),
		auth("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "bench", Role: "bench"}),
		auth("AuthEnable", &pb.AuthEnableRequest{}))
	if err != nil {
		t.Fatal(err)
	}
	return s, []string{"--cacert", ca, "--user", "bench:secret"}
}

// bench runs a command and returns what it printed.
func bench(ctx context.Context, args ...string) (string, error) {
	cmd := Command()
	var out bytes.Buffer
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	cmd.SilenceErrors, cmd.SilenceUsage = true, true
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(ctx)
	return out.String(), err
}

func TestLoadsUseTLSAndAuthentication(t *testing.T) {
	s, clientFlags := serveSecurely(t)
	for _, load := range []string{"put", "range", "lease"} {
		args := []string{load, "--endpoints", s.Client, "--conns=3", "--clients=20", "--total=500"}
		args = append(args, clientFlags...)
		if out, err := bench(t.Context(), args...); err != nil {
			t.Errorf("%s: %v\n%s", load, err, out)
		}
		if out, err := bench(t.Context(), args[:len(args)-2]...); err == nil || !strings.Contains(err.Error(), "user name is empty") {
			t.Errorf("%s without credentials: %v\n%s", load, err, out)
		}
	}
}

func TestEveryLoadRunsAgainstTheProgram(t *testing.T) {
	s := serve(t)
	pid := s.Process.Cmd.Process.Pid
	small := []string{"--conns", "3", "--clients", "20"}
	for _, c := range []struct {
		name string
		args []string
		want uint64
	}{
		{"put", append(small, "--total", "3000", "--key-space-size", "500", "--sequential-keys"), 3000},
		{"put", append(small, "--total", "50", "--rate", "500"), 50},
		{"range", append(small, "--total", "1000", "--key-space-size", "500"), 1000},
		{"range", append(small, "--total", "100", "--consistency", "s", "0000", "--prefix", "--limit", "7"), 100},
		{"range", append(small, "--total", "100", "", "--from-key", "--count-only"), 100},
		{"range", append(small, "--total", "100", "--key-space-size", "500", "--limit", "100"), 100},
		{"range", append(small, "--total", "100", "", "--from-key", "--stream"), 100},
		{"lease", append(small, "--total", "400"), 400},
		{"watch", []string{"--conns", "3", "--watchers", "40", "--watch-keys", "4", "--total", "50"}, 50 * 10},
	} {
		args := append([]string{c.name, "--endpoints", "http://" + s.Client, "-w", "json"}, c.args...)
		out, err := bench(t.Context(), args...)
		var r Result
		if err != nil || json.Unmarshal([]byte(out), &r) != nil {
			t.Errorf("%s %v: %v\n%s", c.name, c.args, err, out)
			continue
		}
		if r.Operations != c.want || r.Failed != 0 || r.PerSecond <= 0 || r.Latency.P50 <= 0 || r.Latency.Max < r.Latency.P99 {
			t.Errorf("%s %v: got %+v, want %d operations", c.name, c.args, r, c.want)
		}
		if len(r.ServerPIDs) != 1 || r.ServerPIDs[0] != pid ||
			r.ServerMicros <= 0 || r.GeneratorMicros <= 0 || r.ServerResident <= 0 {
			t.Errorf("%s %v: the server (pid %d) was not measured: %+v", c.name, c.args, pid, r)
		}
	}
}

func TestTheGeneratorIsClearlyCheaperThanTheServer(t *testing.T) {
	s := serve(t)
	for _, load := range []string{"put", "range"} {
		var r Result
		for try := range 5 { // other load on the machine can distort one attempt
			out, err := bench(t.Context(), load, "--endpoints", s.Client, "--total", "20000", "-w", "json")
			if err != nil || json.Unmarshal([]byte(out), &r) != nil {
				t.Fatalf("%s: %v\n%s", load, err, out)
			}
			if !r.generatorTooCostly() {
				break
			}
			t.Logf("%s, try %d: generator %.2f µs, server %.2f µs an operation", load, try+1, r.GeneratorMicros, r.ServerMicros)
		}
		if r.generatorTooCostly() {
			t.Errorf("%s: the generator is never clearly cheaper", load)
		}
	}
}

// dnsReady waits until the DNS server has loaded the registry. Until then the DNS server returns
// SERVFAIL, even if the member is ready.
func dnsReady(t *testing.T, server string) {
	t.Helper()
	q := new(dns.Msg).SetQuestion("muster.internal.", dns.TypeSOA)
	for deadline := time.Now().Add(20 * time.Second); ; {
		answer, _, err := new(dns.Client).ExchangeContext(t.Context(), q, server)
		if err == nil && answer.Rcode == dns.RcodeSuccess {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("DNS does not serve its zone: %v, %v", answer, err)
		}
		<-time.After(10 * time.Millisecond)
	}
}

func TestDNSIsMeasured(t *testing.T) {
	s := serve(t)
	dnsReady(t, s.DNS)
	out, err := bench(t.Context(), "dns", "muster.internal", "--type", "SOA,NS", "--server", s.DNS, "--total", "500")
	if err != nil || !strings.Contains(out, "500 in ") || !strings.Contains(out, "server CPU:") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestTheRegistryIsMeasured(t *testing.T) {
	s := serve(t)
	dnsReady(t, s.DNS)
	out, err := bench(t.Context(), "discovery", "--endpoints", s.Client, "--server", s.DNS,
		"--instances", "500", "--watchers", "100", "--updates", "3", "--total", "20")
	if err != nil || !strings.Contains(out, "20 in ") || !strings.Contains(out, "300 in ") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestCancelPrintsPartialResults(t *testing.T) {
	s := serve(t)
	ctx, cancel := context.WithCancel(t.Context())
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{s.Client}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	go func() {
		for r, err := c.Get(ctx, "a"); ctx.Err() == nil; r, err = c.Get(ctx, "a") {
			if err == nil && r.Header.Revision > 1000 {
				cancel()
			}
		}
	}()
	out, err := bench(ctx, "put", "--endpoints", s.Client, "--total", "100000000", "--conns", "2", "--clients", "4")
	if err != nil || !strings.Contains(out, "interrupted:") || !strings.Contains(out, "throughput:") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestFailedOperationsReturnServerError(t *testing.T) {
	s := serve(t)
	const tooLarge = "4000000"
	out, err := bench(t.Context(), "put", "--endpoints", s.Client, "--conns", "1", "--clients", "2",
		"--total", "3", "--val-size", tooLarge)
	if err == nil || !strings.Contains(err.Error(), "3 operations failed; most frequent error: ") || !strings.Contains(out, "0 in ") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestInvalidFlagsAreUsageErrors(t *testing.T) {
	for _, args := range [][]string{
		{"put", "--nonesuch"},
		{"put", "--total", "0"},
		{"put", "--conns", "10", "--clients", "5"},
		{"put", "--key-size", "2"},
		{"put", "--val-size", "-1"},
		{"put", "-w", "xml"},
		{"put", "--rate", "-1"},
		{"put", "--endpoints", "ftp://127.0.0.1:1"},
		{"put", "--endpoints", "127.0.0.1"},
		{"range", "--consistency", "x"},
		{"range", "--prefix"},
		{"range", "a", "b", "--from-key"},
		{"lease", "--ttl", "0"},
		{"watch", "--watchers", "10", "--watch-keys", "3"},
		{"watch", "--val-size", "4"},
		{"dns", "a.example", "--type", "NONESUCH"},
		{"dns", "a.example", "--server", "127.0.0.1"},
		{"grpc", "nonesuch"},
		{"grpc", "idle"},
	} {
		_, err := bench(t.Context(), args...)
		var coded interface{ ExitCode() int }
		if err == nil || !errors.As(err, &coded) || coded.ExitCode() != 2 {
			t.Errorf("%v: %v, want a usage error", args, err)
		}
	}
}

func TestErrorNamesUnreachableServer(t *testing.T) {
	for _, load := range []string{"put", "range", "lease", "watch"} {
		_, err := bench(t.Context(), load, "--endpoints", "127.0.0.1:1", "--total", "1")
		if err == nil || !strings.Contains(err.Error(), "127.0.0.1:1") {
			t.Errorf("%s: %v", load, err)
		}
	}
}
