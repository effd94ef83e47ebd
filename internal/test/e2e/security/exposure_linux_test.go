package security

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// An exposureSite runs programs in a network namespace, where 192.0.2.1 is a network address. Its
// member always listens on localMember, and the listener under test on exposedPort.
type exposureSite struct {
	*testing.T
	dir string
	pki cluster.PKI
}

const (
	localMember = "127.0.0.1:2379"
	exposedPort = "192.0.2.1:4000"
	// The member's arguments end in its client URLs, so that a test can add one.
	exposedMember = "server --name m1 --data-dir $DIR/data --dns-listen= --unsafe-no-fsync --bcrypt-cost 4 $TLS " +
		"--heartbeat-interval 20 --election-timeout 500 --advertise-client-urls https://" + localMember +
		" --listen-client-urls http://" + localMember + ",https://" + localMember
	exposedAgent   = "agent --data-dir $DIR/agent --node-name h1 --dns-listen= "
	exposedPeer    = " --initial-advertise-peer-urls http://127.0.0.1:2380 --listen-peer-urls "
	agentTLS       = " --etcd-cert-file $CERT --etcd-key-file $KEY"
	disabledReason = "authentication disabled"
)

func withExposureSite(t *testing.T, test func(exposureSite)) {
	cluster.WithNetwork(t, "", func(*cluster.Production) {
		harness.RunProgram(t, nil, "", "ip", "address", "add", "192.0.2.1/32", "dev", "lo").Says(t, 0)
		test(exposureSite{t, t.TempDir(), cluster.NewPKI(t, "m1")})
	})
}

func (s exposureSite) args(line string) []string {
	cert, key := s.pki.Path("m1", "server.crt"), s.pki.Path("m1", "server.key")
	return strings.Fields(strings.NewReplacer(
		"$DIR", s.dir, "$TLS", "--cert-file "+cert+" --key-file "+key, "$CERT", cert, "$KEY", key,
	).Replace(line))
}

func (s exposureSite) run(line string) harness.Result {
	s.Helper()
	return harness.RunProgram(s.T, []string{"HOME=" + s.dir}, "", harness.Muster, s.args(line)...)
}

func (s exposureSite) ok(lines ...string) {
	s.Helper()
	for _, line := range lines {
		s.run(line).Says(s.T, 0)
	}
}

func (s exposureSite) prints(line, want string) {
	s.Helper()
	if r := s.run(line); !strings.Contains(r.Stdout, want) {
		s.Errorf("%s: got %q and %q, want %q", line, r.Stdout, r.Stderr, want)
	}
}

// serve starts a program, and waits until it is ready. The line may begin with one variable.
func (s exposureSite) serve(line string) *harness.Process {
	s.Helper()
	path, args, env := harness.Muster, s.args(line), []string{"HOME=" + s.dir}
	if strings.Contains(args[0], "=") {
		env, args = append(env, args[0]), args[1:]
	}
	if args[0] == "etcd" {
		path, args = s.etcd(), args[1:]
	}
	p := harness.Start(s.T, program.NewOutput(), s.dir, env, path, args...)
	ready := cluster.ReadyLine
	if slices.Contains([]string{"agent", "gateway", "grpc-proxy"}, args[0]) {
		ready = "agent is ready"
	}
	p.Await(s.T, harness.WaitTimeout, ready)
	return p
}

// etcd returns the path of the program under the name etcd.
func (s exposureSite) etcd() string {
	path := filepath.Join(s.TempDir(), "etcd")
	if err := os.Symlink(harness.Muster, path); err != nil {
		s.Fatal(err)
	}
	return path
}

// seed runs a member on loopback until it has stored the key a.
func (s exposureSite) seed(then ...string) {
	s.Helper()
	defer s.serve(exposedMember).Terminate(s.T, harness.WaitTimeout)
	s.ok(append([]string{"ctl put a secret"}, then...)...)
}

// files describes the member's data directory.
func (s exposureSite) files() (list string) {
	_ = filepath.Walk(filepath.Join(s.dir, "data"), func(path string, f fs.FileInfo, err error) error {
		if err == nil {
			list += fmt.Sprintln(path, f.Size(), f.ModTime())
		}
		return nil
	})
	return list
}

var anyCertificate = &tls.Config{InsecureSkipVerify: true}

func (s exposureSite) dial(scheme string) *grpc.ClientConn {
	security := insecure.NewCredentials()
	if scheme == "https" {
		security = credentials.NewTLS(anyCertificate)
	}
	conn := harness.Must[*grpc.ClientConn](s.T)(grpc.NewClient(exposedPort, grpc.WithTransportCredentials(security)))
	s.Cleanup(func() { conn.Close() })
	return conn
}

// watchKey returns a stream that the server has accepted.
func watchKey(ctx context.Context, conn *grpc.ClientConn) (pb.Watch_WatchClient, error) {
	w, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}
	_ = w.Send(&pb.WatchRequest{RequestUnion: create}) // Recv reports the error
	r, err := w.Recv()
	if err == nil && r.Canceled {
		err = fmt.Errorf("canceled: %s", r.CancelReason)
	}
	return w, err
}

// request returns an error with the response's body, unless the request was served.
func (s exposureSite) request(method, url, body string, header ...string) error {
	ctx := harness.Within(s.T, harness.WaitTimeout)
	q := harness.Must[*http.Request](s.T)(http.NewRequestWithContext(ctx, method, url, strings.NewReader(body)))
	for i := 0; i < len(header); i += 2 {
		q.Header.Set(header[i], header[i+1])
	}
	r, err := (&http.Transport{TLSClientConfig: anyCertificate, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode < http.StatusBadRequest {
		return nil
	}
	text, _ := io.ReadAll(r.Body)
	return fmt.Errorf("%s: %s", r.Status, text)
}

func (s exposureSite) watchOverWebSocket(base string) error {
	ctx := harness.Within(s.T, harness.WaitTimeout)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: anyCertificate}}
	defer client.CloseIdleConnections()
	conn, r, err := websocket.Dial(ctx, base+"/v3/watch", &websocket.DialOptions{HTTPClient: client})
	if err != nil {
		if r != nil && r.Body != nil {
			text, _ := io.ReadAll(r.Body)
			err = fmt.Errorf("%w: %s", err, text)
		}
		return err
	}
	defer conn.CloseNow()
	_ = conn.Write(ctx, websocket.MessageText, []byte(`{"create_request":{"key":"YQ=="}}`)) // Read reports the error
	_, reply, err := conn.Read(ctx)
	if text := string(reply); err == nil && (!strings.Contains(text, "created") || strings.Contains(text, "canceled")) {
		err = fmt.Errorf("the watch was refused: %s", text)
	}
	return err
}

// anonymousReads reads from exposedPort through each API, and returns the results by API.
func (s exposureSite) anonymousReads(scheme string, withGRPC bool) map[string]error {
	base := scheme + "://" + exposedPort
	results := map[string]error{
		"JSON":        s.request("POST", base+"/v3/kv/range", `{"key":"YQ=="}`),
		"JSON alias":  s.request("POST", base+"/v3beta/kv/range", `{"key":"YQ=="}`),
		"bogus token": s.request("POST", base+"/v3/kv/range", `{"key":"YQ=="}`, "Authorization", "x"),
		"v2":          s.request("GET", base+"/v2/keys/", ""),
		"services":    s.request("GET", base+"/v1/services", ""),
		"inspect":     s.request("GET", base+"/v1/inspect/problems", ""),
		"WebSocket":   s.watchOverWebSocket(base),
	}
	if withGRPC {
		conn, ctx := s.dial(scheme), harness.Within(s.T, harness.WaitTimeout)
		defer conn.Close()
		_, results["gRPC"] = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("a"), Serializable: true})
		_, results["watch"] = watchKey(ctx, conn)
	}
	return results
}

// wantRefusals requires each anonymous read to be refused with both remedies.
func (s exposureSite) wantRefusals(what string, withGRPC bool) {
	s.Helper()
	for api, err := range s.anonymousReads("https", withGRPC) {
		for _, want := range []string{disabledReason, "auth enable", "--allow-insecure"} {
			if !strings.Contains(fmt.Sprint(err), want) {
				s.Errorf("%s, %s: got %v, want %q", what, api, err, want)
			}
		}
	}
}

// The listeners that serve TLS on exposedPort, in front of the member on loopback.
var secureProxies = []string{
	exposedAgent + "--etcd-prefixes a --etcd-listen " + exposedPort + agentTLS,
	exposedAgent + "--endpoints https://" + localMember + " --cacert $DIR/ca.crt --gateway-listen " + exposedPort,
	"grpc-proxy start --auto-tls --listen-addr :4000",
	"gateway start --endpoints https://" + localMember + " --listen-addr 0.0.0.0:4000",
}

func TestNoStartServesAnAnonymousNetworkClient(t *testing.T) {
	slot.Parallel(t)
	const founding = " --name m1 --data-dir $DIR/data --initial-advertise-peer-urls http://127.0.0.1:2380"
	const other = "server --name m0 --data-dir $DIR/m0 --dns-listen= --unsafe-no-fsync " +
		"--listen-client-urls http://127.0.0.1:3379 --listen-peer-urls http://127.0.0.1:3380"
	// Each way prepares the data directory, and returns further flags for the member.
	ways := map[string]func(exposureSite) string{
		"new":       func(exposureSite) string { return "" },
		"restarted": func(s exposureSite) string { s.seed(); return "" },
		"forced":    func(s exposureSite) string { s.seed(); return " --force-new-cluster" },
		"joined": func(s exposureSite) string {
			s.serve(other)
			return " --join http://127.0.0.1:3380"
		},
		"restored": func(s exposureSite) string {
			s.seed("ctl snapshot save $DIR/copy.db")
			if err := os.RemoveAll(filepath.Join(s.dir, "data")); err != nil {
				s.Fatal(err)
			}
			s.ok("ctl snapshot restore $DIR/copy.db" + founding)
			return ""
		},
		"imported": func(s exposureSite) string {
			s.ok("import " + harness.UnpackEtcd(s.T, "../etcd/testdata/etcd/killed-3.5.36.tar.bz2") + founding)
			defer s.serve(exposedMember).Terminate(s.T, harness.WaitTimeout)
			s.ok("ctl --user root:secret auth disable")
			return ""
		},
		"recovered": func(s exposureSite) string {
			s.seed("ctl member add m2 --learner --peer-urls http://127.0.0.1:4380")
			s.ok("ctl cluster recover --data-dir $DIR/data")
			return ""
		},
	}
	withExposureSite(t, func(site exposureSite) {
		for way, prepare := range ways {
			site.Run(way, func(t *testing.T) {
				s := site.sub(t)
				flags := prepare(s)
				s.checkRefusedStarts(flags, way == "new")
				if way != "new" {
					const httpOnly = ",https://0.0.0.0:4001 --listen-client-http-urls https://"
					for _, l := range []string{",https://", httpOnly} {
						member := s.serve(exposedMember + l + exposedPort + flags)
						s.wantRefusals(l, l == ",https://")
						if err := s.request("GET", "https://"+exposedPort+"/health", ""); err != nil {
							s.Errorf("the health check: %v", err)
						}
						member.Terminate(t, harness.WaitTimeout)
					}
				}
				s.serve(exposedMember + flags)
				s.ok("ctl put a secret")
				for _, line := range secureProxies {
					proxy := s.serve(line)
					s.wantRefusals(line, true)
					if err := s.request("GET", "https://"+exposedPort+"/livez", ""); err != nil &&
						!strings.HasPrefix(err.Error(), "404") {
						s.Errorf("%s, /livez: got %v, want success or 404", line, err)
					}
					proxy.Terminate(t, harness.WaitTimeout)
				}
			})
		}
	})
}

// sub returns a site with an empty directory for a subtest.
func (s exposureSite) sub(t *testing.T) exposureSite {
	s.T, s.dir = t, t.TempDir()
	if err := os.Symlink(s.pki.Path("ca.crt"), filepath.Join(s.dir, "ca.crt")); err != nil {
		t.Fatal(err)
	}
	return s
}

// checkRefusedStarts tries the settings that must not start, and requires the data to be unchanged.
func (s exposureSite) checkRefusedStarts(flags string, isNew bool) {
	const anyPeer = "https://0.0.0.0:2380 --peer-auto-tls"
	const both, bothForPeers = "https|--allow-insecure", "--join-token-file|--allow-insecure"
	starts := map[string]string{
		exposedMember + ",http://" + exposedPort + flags:                           both,
		exposedMember + ",http://[::]:4000" + flags:                                both,
		exposedMember + " --listen-client-http-urls http://" + exposedPort + flags: both,
		exposedMember + exposedPeer + "http://0.0.0.0:2380" + flags:                both,
		exposedMember + exposedPeer + anyPeer + flags:                              bothForPeers,
		"server --name m1 --data-dir $DIR/data $TLS --trusted-ca-file $DIR/ca.crt --client-cert-auth --allow-insecure" +
			flags: "https|--client-cert-auth=false",
		exposedAgent + "--etcd-listen " + exposedPort:                                   both,
		exposedAgent + "--etcd-listen http://muster.test:4000" + agentTLS:               both,
		exposedAgent + "--gateway-listen " + exposedPort:                                both,
		"grpc-proxy start --listen-addr [::]:4000":                                      both,
		"gateway start --listen-addr :4000 --endpoints https://127.0.0.1:1,127.0.0.1:2": both,
	}
	if isNew {
		open := exposedMember + ",https://" + exposedPort
		starts[open] = "--initial-root-password-file|--allow-insecure"
		s.run(strings.Replace(open, "server", "server validate", 1)).Says(s.T, 1, "--initial-root-password-file")
	}
	before := s.files()
	for line, want := range starts {
		code := 78 // prevents the packaged units from restarting
		if strings.Contains(line, " start ") {
			code = 1
		}
		env := []string{"HOME=" + s.dir, "NOTIFY_SOCKET=" + filepath.Join(s.dir, "notify")}
		harness.RunProgram(s.T, env, "", harness.Muster, s.args(line)...).Says(s.T, code, strings.Split(want, "|")...)
	}
	if after := s.files(); after != before {
		s.Errorf("a refused start changed the data from\n%sto\n%s", before, after)
	}
}

func TestDisablingAuthenticationEndsNetworkAccessAtOnce(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(site exposureSite) {
		for i, line := range append([]string{exposedMember + ",https://" + exposedPort}, secureProxies...) {
			site.Run(fmt.Sprint(i), func(t *testing.T) {
				s := site.sub(t)
				s.seed("ctl user add root:secret")
				if i > 0 {
					s.serve(exposedMember)
				}
				s.serve(line)
				s.ok("ctl auth enable")

				conn, ctx := s.dial("https"), harness.Within(t, harness.WaitTimeout)
				root := &pb.AuthenticateRequest{Name: "root", Password: "secret"}
				login, err := pb.NewAuthClient(conn).Authenticate(ctx, root)
				if err != nil {
					t.Fatalf("%s: %v", line, err)
				}
				w, err := watchKey(metadata.AppendToOutgoingContext(ctx, "token", login.Token), conn)
				if err != nil {
					t.Fatalf("%s does not serve a client with a password: %v", line, err)
				}

				s.wantNoLockout(line, conn, login.Token)

				s.ok("ctl --user root:secret auth disable")
				for api, err := range s.anonymousReads("https", true) {
					if err == nil {
						t.Errorf("%s serves %s after 'auth disable'", line, api)
					}
				}
				harness.Eventually(t, "the refusal", func() bool {
					return strings.Contains(fmt.Sprint(s.anonymousReads("https", true)["v2"]), disabledReason)
				})
				s.ok("ctl put a later")
				if r, err := w.Recv(); err == nil && len(r.Events) > 0 {
					t.Errorf("%s: an open watch received %v", line, r)
				}
			})
		}
	})
}

// wantNoLockout requires each API on exposedPort to refuse to disable authentication.
func (s exposureSite) wantNoLockout(line string, conn *grpc.ClientConn, token string) {
	s.Helper()
	const base, basic = "https://" + exposedPort, "Basic cm9vdDpzZWNyZXQ=" // root:secret
	ctx := metadata.AppendToOutgoingContext(harness.Within(s.T, harness.WaitTimeout), "token", token)
	results := map[string]error{}
	_, results["gRPC"] = pb.NewAuthClient(conn).AuthDisable(ctx, &pb.AuthDisableRequest{})
	results["JSON"] = s.request("POST", base+"/v3/auth/disable", "{}", "Authorization", token)
	if !strings.Contains(line, "--etcd-listen") && !strings.HasPrefix(line, "grpc-proxy") { // they have no v2 API
		results["v2"] = s.request("DELETE", base+"/v2/auth/enable", "", "Authorization", basic)
	}
	for api, err := range results {
		for _, want := range []string{"locked out", "client certificate", "loopback", "--allow-insecure"} {
			if !strings.Contains(fmt.Sprint(err), want) {
				s.Errorf("%s, %s: got %v, want %q", line, api, err, want)
			}
		}
	}
	s.prints("ctl --user root:secret auth status", "Status: true")
}

func TestAllowInsecureAndTheNameEtcdServeTheNetwork(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(s exposureSite) {
		s.seed()
		check := func(lines ...string) {
			for _, line := range lines {
				p := s.serve(line)
				for _, api := range []string{"gRPC", "watch", "JSON", "WebSocket"} {
					if err := s.anonymousReads("http", true)[api]; err != nil {
						s.Errorf("%s, %s: %v", line, api, err)
					}
				}
				p.Terminate(s.T, harness.WaitTimeout)
			}
		}
		check(exposedMember+",http://"+exposedPort+" --allow-insecure",
			"etcd --name m1 --data-dir $DIR/data --dns-listen= --client-cert-auth "+
				"--listen-client-urls http://"+exposedPort)
		strict := s.args("--name m1 --data-dir $DIR/data --allow-insecure=false --listen-client-urls http://" +
			exposedPort + ",http://192.0.2.1:4001")
		r := harness.RunProgram(s.T, []string{"HOME=" + s.dir}, "", s.etcd(), strict...)
		if strings.Count(r.Stderr, "unencrypted") != 1 || !strings.Contains(r.Stderr, "192.0.2.1:4001") {
			s.Errorf("etcd --allow-insecure=false: got %q, want one refusal for both listeners", r.Stderr)
		}
		s.serve(exposedMember)
		const listen = " start --listen-addr " + exposedPort
		check(exposedAgent+"--allow-insecure --etcd-listen "+exposedPort,
			exposedAgent+"--allow-insecure --gateway-listen "+exposedPort)
		for _, command := range []string{"gateway" + listen, "grpc-proxy" + listen} {
			check(command+" --allow-insecure", "MUSTER_ALLOW_INSECURE=true "+command, "etcd "+command)
		}

		// The scheme of its endpoints does not make a gateway pass plain text on.
		s.serve("gateway" + listen + " --endpoints https://" + localMember)
		if err := s.anonymousReads("http", false)["JSON"]; !strings.Contains(fmt.Sprint(err), "HTTPS server") {
			s.Errorf("plain text through a gateway: %v", err)
		}
	})
}
